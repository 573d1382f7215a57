package pages

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// visit is one request. It is the Observer of its operations.
type visit struct {
	site    *Site
	writer  http.ResponseWriter
	request *http.Request
	query   url.Values
	target  *ops.Target
	began   time.Time

	overview    *ops.Overview // nil until loadOverview
	invalid     error         // the first parameter that could not be read
	hasAnswered bool
	isRepeat    bool          // its form has made its change in an earlier visit
	hasWaited   bool          // for logs that other programs write, so its time says little about its cost
	undoLookups time.Duration // that newFoundRow has taken

	mu       sync.Mutex
	notes    []string
	progress ops.Progress
}

func newVisit(s *Site, w http.ResponseWriter, r *http.Request) *visit {
	return &visit{site: s, writer: w, request: r, query: r.URL.Query(), began: time.Now()}
}

func (v *visit) ctx() context.Context { return v.request.Context() }

// Progress implements ops.Observer.
func (v *visit) Progress(p ops.Progress) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.progress = p
}

// maxNotes bounds what a page says about a directory in which everything is damaged.
const maxNotes = 8

// Notef implements ops.Observer.
func (v *visit) Notef(format string, args ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	note := fmt.Sprintf(format, args...)
	if len(v.notes) < maxNotes && !slices.Contains(v.notes, note) {
		v.notes = append(v.notes, note)
	}
}

// takeNotes returns the notes so far, and forgets them.
func (v *visit) takeNotes() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	notes := v.notes
	v.notes = nil
	return notes
}

// addStill calls add, which adds a part of a screen that refreshes leave alone. Its notes have to stay as long as that part does.
func (v *visit) addStill(f *frame, add func() error) error {
	f.Notes = append(f.Notes, v.takeNotes()...)
	err := add()
	f.StillNotes = append(f.StillNotes, v.takeNotes()...)
	return err
}

// all runs an operation and returns its results.
func all[Request, Result any](v *visit, op ops.Op[Request, Result], req Request) (results []Result, _ error) {
	err := op.Run(v.ctx(), v.target, req, func(r Result) error {
		results = append(results, r)
		return nil
	})
	return results, err
}

var errNoResult = errors.New("the operation has given no result")

// one runs an operation with a single result. ok reports whether the result came, which is possible even with an error.
func one[Request, Result any](v *visit, op ops.Op[Request, Result], req Request) (result Result, ok bool, _ error) {
	results, err := all(v, op, req)
	if len(results) == 0 {
		if err == nil {
			err = errNoResult
		}
		return result, false, err
	}
	return results[0], true, err
}

// tolerate turns an error that leaves only a part of the page empty into a note. It returns any error that leaves no page to show.
func (v *visit) tolerate(err error) error {
	if err == nil || v.ctx().Err() != nil || statusOf(err) != http.StatusInternalServerError {
		return err
	}
	v.Notef("%v", err)
	return nil
}

// loadOverview returns the directory's figures, and adds them to the charts.
func (v *visit) loadOverview() (*ops.Overview, error) {
	if v.overview == nil {
		request := ops.OverviewRequest{Only: ops.Text(v.name("queue"))}
		if !v.isRefresh() { // reading ahead again and again would be work for the program
			request.Queue = request.Only
		}
		o, _, err := one(v, ops.ShowOverview, request)
		if err != nil {
			return nil, err
		}
		v.overview = &o
		v.site.trends.add(&o, v.began, time.Now())
	}
	return v.overview, nil
}

func (v *visit) isCluster() bool { return v.target != nil && v.target.IsCluster() }

// isRefresh reports whether the script asks for the live parts of a page that is open. The other parts can be left out.
func (v *visit) isRefresh() bool { return v.request.Header.Get(refreshHeader) != "" }

// refreshHeader is "figures", or "tail" if the script wants a topic's newest records too.
const refreshHeader = "Runnel-Refresh"

// name returns a parameter that holds a name, an id or a key.
func (v *visit) name(parameter string) string { return fromPrintable(v.query.Get(parameter)) }

// typed returns a parameter as a form shows it again. Anything but plain text is quoted, and visit.name reverses that.
func (v *visit) typed(parameter string) string {
	text := v.query.Get(parameter)
	if notation.EscapeExcept(text, "") != text {
		return printableText(ops.Text(text))
	}
	return text
}

// term returns a parameter that a search looks for. It drops the white space around it, which a pasted text often has.
func (v *visit) term(parameter string) string {
	text := strings.TrimSpace(v.query.Get(parameter))
	if raw, err := strconv.Unquote(text); err == nil && formatTerm(raw) == text {
		return raw
	}
	return text
}

// typedTerm returns a term as a form shows it again.
func (v *visit) typedTerm(parameter string) string { return formatTerm(v.term(parameter)) }

// number returns a parameter that holds a number from 0 on, or nil. An error is kept in v.invalid.
func number[N int32 | int64](v *visit, parameter string) *N {
	text := strings.NewReplacer(",", "", " ", "").Replace(v.query.Get(parameter)) // the page shows 1,200
	if text == "" {
		return nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 0 || int64(N(n)) != n {
		v.refuse("the %s is %.40q, and must be a whole number from 0 on", parameter, v.query.Get(parameter))
		return nil
	}
	return new(N(n))
}

// inputError is a mistake in a request.
type inputError string

func (e inputError) Error() string { return string(e) }

// notFoundError names something that a request asks for and that is not there.
type notFoundError string

func (e notFoundError) Error() string { return string(e) }

func (v *visit) refuse(format string, args ...any) {
	if v.invalid == nil {
		v.invalid = inputError(fmt.Sprintf(format, args...))
	}
}

// here returns the address of this screen with some parameters replaced, or removed if their value is "".
func (v *visit) here(changes ...string) string {
	query := maps.Clone(v.query)
	for _, parameter := range outcomeParameters {
		query.Del(parameter)
	}
	for i := 0; i+1 < len(changes); i += 2 {
		query.Set(changes[i], changes[i+1])
	}
	maps.DeleteFunc(query, func(_ string, values []string) bool { return values[0] == "" })
	return "?" + query.Encode()
}

// frame is what surrounds every screen.
type frame struct {
	Title   string
	Section string // of the navigation
	Find    string // in its search field

	Name          string
	AllowChanges  bool
	IsCluster     bool
	Overview      *ops.Overview // nil if the screen does not need it
	Notes         []string      // a refresh replaces them
	StillNotes    []string      // see addStill
	RefreshMillis int64         // 0: the screen has no live part
}

// screen is the data of a template.
type screen interface{ frameOf() *frame }

func (f *frame) frameOf() *frame { return f }

// An open page refreshes after refreshFactor times as long as its response took. So it uses at most 1 % of one core.
const (
	refreshFactor   = 100
	shortestRefresh = time.Second
	// longestFirstWait limits the wait before the first refresh. Loading a page does more than a refresh, and may have opened logs.
	longestFirstWait = 3 * time.Second
	// longestClusterWait limits the wait on a cluster, where a response mostly waits for other machines and uses little CPU.
	longestClusterWait = 10 * time.Second
)

// renderLive renders a screen with parts that the script keeps up to date, and sets the time until the next refresh.
func (v *visit) renderLive(name string, data screen) error {
	const rendering = time.Millisecond // still to come
	wait := max(shortestRefresh, refreshFactor*(time.Since(v.began)+rendering))
	if !v.isRefresh() {
		wait = min(wait, longestFirstWait)
	}
	if v.isCluster() || v.hasWaited {
		wait = min(wait, longestClusterWait)
	}
	data.frameOf().RefreshMillis = wait.Milliseconds()
	return v.render(http.StatusOK, name, data)
}

// render answers with a template. After an error nothing has been sent.
func (v *visit) render(status int, name string, data screen) error {
	f := data.frameOf()
	f.Name = v.site.config.Name
	f.AllowChanges = v.site.config.AllowChanges
	f.IsCluster = v.isCluster()
	f.Overview = v.overview
	f.Notes = append(f.Notes, v.takeNotes()...)

	var page bytes.Buffer
	if err := templates().ExecuteTemplate(&page, name, data); err != nil {
		return err
	}
	v.hasAnswered = true
	v.writer.Header().Set("Content-Type", "text/html; charset=utf-8")
	v.writer.WriteHeader(status)
	_, _ = v.writer.Write(page.Bytes()) // the browser has gone
	return nil
}

type errorScreen struct {
	frame
	Message string
}

// fail answers with an error, unless that is too late.
func (v *visit) fail(err error) {
	if v.hasAnswered || v.ctx().Err() != nil {
		return
	}
	status := statusOf(err)
	s := &errorScreen{frame{Title: http.StatusText(status)}, err.Error()}
	if v.render(status, "error", s) != nil {
		http.Error(v.writer, safeText(s.Message), status)
	}
}

func statusOf(err error) int {
	is := func(targets ...error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
	_, isInput := errors.AsType[inputError](err)
	_, isMissing := errors.AsType[notFoundError](err)
	switch {
	case isMissing, is(stream.ErrUnknownTopic, stream.ErrUnknownGroup, stream.ErrUnknownJob, stream.ErrOffsetOutOfRange):
		return http.StatusNotFound
	case isInput, is(ops.ErrShareGroup, stream.ErrInvalidConfig, stream.ErrInvalidGroup, stream.ErrInvalidTopic, stream.ErrInconsistentProtocol):
		return http.StatusBadRequest
	case is(errBusy):
		return http.StatusTooManyRequests
	case is(stream.ErrClosed, stream.ErrLocked):
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}
