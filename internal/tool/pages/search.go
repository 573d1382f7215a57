package pages

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// A search is one streamed response, with results and lines of progress. The stylesheet shows only the last line of progress. So a
// search needs no script, and ends when the browser stops loading.

// SearchLimits end a search. It can then be continued.
type SearchLimits struct {
	Bytes int64
	Time  time.Duration
}

func (l *SearchLimits) setDefaults() {
	if l.Bytes <= 0 {
		l.Bytes = 1 << 30
	}
	if l.Time <= 0 {
		l.Time = 20 * time.Second
	}
}

const (
	maxSearches = 2 // at a time: each keeps a core busy
	maxResults  = 100
	// writeTime is how long a browser may take for a part of the answer. It replaces the server's WriteTimeout, which is
	// meant for short answers.
	writeTime = 30 * time.Second
)

var errBusy = errors.New("two other searches are running; stop one, or try again in a moment")

// searchProgress is a line of progress.
type searchProgress struct {
	Text        string
	Done, Total int64 // Total 0: unknown
	Continue    string
	IsRepeated  bool // Continue is below the results too
	IsOver      bool
	IsFailed    bool
	Notes       []string

	// These are for the end of a section.
	Error       string
	Links       []action
	First, Next string // addresses of pages
}

// beginSearch reports whether another search may run, which must then call endSearch.
func (s *Site) beginSearch() bool {
	select {
	case s.searches <- struct{}{}:
		return true
	default:
		return false
	}
}

func (s *Site) endSearch() { <-s.searches }

// turnBufferingOff keeps nginx from holding a streamed answer back.
func (v *visit) turnBufferingOff() { v.writer.Header().Set("X-Accel-Buffering", "no") }

// streamSearch answers with a screen, and calls search to add its results. search returns its last progress.
func (v *visit) streamSearch(name string, head screen, search func() (searchProgress, error)) error {
	if !v.site.beginSearch() {
		return errBusy
	}
	defer v.site.endSearch()
	v.turnBufferingOff()
	if err := v.render(http.StatusOK, name, head); err != nil {
		return err
	}
	if v.request.Method == http.MethodHead {
		return nil
	}
	if err := v.sendPart(searchPart{Progress: searchProgress{Text: "Searching"}}); err != nil {
		return err
	}

	last, err := search()
	if err != nil {
		last.Notes = []string{err.Error()}
		last.IsFailed = true
	}
	last.IsOver = true
	last.Notes = append(v.takeNotes(), last.Notes...)
	return v.sendPart(searchPart{Progress: last})
}

// searchPart is what a search sends at a time.
type searchPart struct {
	Records  []recordRow
	Jobs     []jobRow
	Letters  []letterRow
	Progress searchProgress
}

func (v *visit) sendPart(part searchPart) error { return v.send("search-part", part) }

// send adds a template to an answer that has begun.
func (v *visit) send(name string, data any) error {
	var text bytes.Buffer
	if err := templates().ExecuteTemplate(&text, name, data); err != nil {
		return err
	}
	// Middleware may support neither call. The answer then comes later, and whole.
	controller := http.NewResponseController(v.writer)
	_ = controller.SetWriteDeadline(time.Now().Add(writeTime))
	_, err := v.writer.Write(text.Bytes())
	_ = controller.Flush()
	return err
}

// recordForm is the fields of a search for records, as typed.
type recordForm struct{ Topic, Text, Key, Partition, Offset, Since string }

type recordSearchScreen struct {
	frame
	Form    recordForm
	Order   string
	Mistake string
}

func (v *visit) searchRecords() error {
	get := v.typed
	form := recordForm{get("topic"), v.typedTerm("text"), v.typedTerm("key"), get("partition"), get("offset"), get("since")}
	if _, _, err := one(v, ops.ListTopics, ops.TopicsRequest{Topics: []string{form.Topic}}); err != nil {
		return err
	}
	o, err := v.loadOverview()
	if err != nil {
		return err
	}
	s := &recordSearchScreen{Title: "Search in " + form.Topic, Section: "topics", Form: form}
	request := v.recordSelection(o.Now)
	if v.invalid != nil {
		s.Mistake = v.invalid.Error()
		return v.render(http.StatusBadRequest, "record-search", s)
	}

	s.Order = "the newest first"
	if request.Since != nil {
		s.Order = "the oldest first"
	}
	var marked *regexp.Regexp
	if n := len(request.Text); n > 0 && n <= previewLength {
		marked, _ = regexp.Compile("(?i)" + regexp.QuoteMeta(string(request.Text))) // binary text is not marked
	}
	return v.streamSearch("record-search", s, func() (searchProgress, error) {
		found, part := 0, searchPart{}
		err := ops.Search.Run(v.ctx(), v.target, request, func(step ops.SearchStep) error {
			found += len(step.Records)
			part = searchPart{Progress: v.progressOf(step, found)}
			for _, r := range step.Records { // the search has applied Hide
				row := newRecordRow(form.Topic, r)
				if marked != nil {
					if e, isEntry := entryOfRecord(form.Topic, r); isEntry {
						r.Value = e.Value
					}
					row.markMatch(r.Value, marked)
				}
				part.Records = append(part.Records, row)
			}
			return v.sendPart(part)
		})
		return part.Progress, err
	})
}

// cursorFormat is the text of an ops.SearchCursor in an address.
const cursorFormat = "%d,%d,%d,%d,%d"

func (v *visit) recordSelection(now int64) ops.SearchRequest {
	c := &v.site.config
	request := ops.SearchRequest{
		Topic: v.query.Get("topic"), Partition: number[int32](v, "partition"), Offset: number[int64](v, "offset"),
		Text: []byte(v.term("text")), MaxRecords: maxResults, MaxBytes: c.Search.Bytes, MaxTime: c.Search.Time, Hide: c.Hide,
	}
	if key := v.term("key"); key != "" {
		request.Key = []byte(key)
	}
	if text := strings.TrimSpace(v.query.Get("since")); text != "" {
		since, err := notation.ParseTime(text)
		if ago, notADuration := notation.ParseDuration(text); notADuration == nil && err != nil {
			since, err = max(now-ago, 0), nil
		}
		if err != nil {
			v.refuse("from time: %v, or an age like 15m", err)
		}
		request.Since = &since
	}
	if text := v.query.Get("from"); text != "" {
		p := &ops.SearchCursor{}
		if _, err := fmt.Sscanf(text, cursorFormat, &p.Edge, &p.Width, &p.Partition, &p.Offset, &p.Passed); err != nil {
			v.refuse("the address does not say where the search continues")
		}
		request.From = p
	}
	return request
}

func (v *visit) progressOf(step ops.SearchStep, found int) searchProgress {
	p := searchProgress{Done: step.Offsets, Total: step.Offsets}
	p.Text = fmt.Sprintf("Found %s in %s", formatCount(found, "record"), formatSize(step.Bytes))
	if step.Next == nil {
		p.Text += ". The search is complete."
		return p
	}

	next := step.Next
	p.Done = min(next.Passed, p.Total)
	p.Continue = v.here("from", fmt.Sprintf(cursorFormat, next.Edge, next.Width, next.Partition, next.Offset, next.Passed))
	p.IsRepeated = found > 0
	p.Text += fmt.Sprintf(", %d %% of the way", int(100*float64(p.Done)/float64(max(p.Total, 1))))
	switch step.Limit {
	case ops.RecordLimit:
		p.Text += ". The page is full."
	case ops.ByteLimit:
		p.Text += ". A search reads " + formatSize(v.site.config.Search.Bytes) + " at a time."
	case ops.TimeLimit:
		p.Text += ". A search runs for " + v.site.config.Search.Time.String() + " at a time."
	}
	return p
}
