package pages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// shop is a queue of workflows with its page.
type shop struct {
	t      *testing.T
	client stream.Client
	queue  *job.Queue
	site   *Site

	mu    sync.Mutex
	calls []string // of steps and undos
}

// script is a job whose argument is its calls, such as "step:pay". A child's script follows "all:", with "+" for a space.
var script = job.Kind[string]{Name: "script", Backoff: func(int) time.Duration { return time.Hour }, Key: func(calls string) string {
	if strings.Contains(calls, "shared") {
		return "shared"
	}
	return ""
}}

// eachShop runs a test on each backend, in virtual time.
func eachShop(t *testing.T, config stream.QueueConfig, test func(*shop)) {
	backendtest.EachAlone(t, func(t *testing.T, kind backendtest.Kind) {
		synctest.Test(t, func(t *testing.T) {
			silent := slog.New(slog.DiscardHandler)
			s := &shop{t: t, client: connect(t, kind)}
			s.site = New(Config{Use: UseClient(s.client), Logger: silent, Authenticate: admitAll, AllowChanges: true})
			s.queue = kit.Must(job.Open(t.Context(), s.client, job.Config{
				Name: "q", Workers: 4, Queue: config, Topic: stream.TopicConfig{Partitions: 1}, Logger: silent,
			}))(t)
			script.Handle(s.queue, s.handle)
			ctx, stop := context.WithCancel(t.Context())
			var worker sync.WaitGroup
			worker.Go(func() { _ = s.queue.Run(ctx) })
			defer func() {
				stop()
				worker.Wait()
				kit.Check(t, s.queue.Close(t.Context()))
			}()
			test(s)
		})
	})
}

func (s *shop) handle(ctx context.Context, j *job.Job[string]) error {
	for call := range strings.FieldsSeq(j.Args) {
		verb, name, _ := strings.Cut(call, ":")
		if verb == "continue" {
			return j.Continue(ctx, strings.ReplaceAll(name, "+", " "))
		}
		if err := s.call(ctx, verb, name); err != nil {
			return err
		}
	}
	return nil
}

func (s *shop) call(ctx context.Context, verb, name string) (err error) {
	inner := func(calls string) stream.Record {
		return kit.Must(script.Record(s.queue, strings.ReplaceAll(calls, "+", " ")))(s.t)
	}
	switch verb {
	case "step":
		_, err = job.Try(ctx, name, job.Retry{}, func(ctx context.Context) (string, error) { return "done", s.step(ctx, name) })
	case "sleep":
		err = job.Sleep(ctx, name, 72*time.Hour)
	case "await":
		_, err = job.Await[bool](ctx, name, 48*time.Hour)
	case "receive":
		_, err = job.Receive[string](ctx, name, "inbox", 0)
	case "undo":
		err = job.Undo(ctx, name, inner("step:"+name))
	case "all":
		_, err = job.All[struct{}](ctx, "parts", inner("sleep:idle"), inner(name))
	case "need":
		err = needAll(ctx, inner(name), inner(name))
	case "named":
		err = needAll(ctx, kit.Must(script.Record(s.queue, name, stream.JobID("child")))(s.t))
	case "single":
		_, err = job.Try(ctx, name, job.Retry{MaxAttempts: 1}, func(ctx context.Context) (string, error) { return "done", s.step(ctx, name) })
	case "many":
		children := slices.Repeat([]stream.Record{inner(name)}, 210)
		if strings.Contains(name, "broken") {
			children[0] = inner("sleep:idle")
		}
		_, err = job.All[struct{}](ctx, "parts", children...)
	case "ignore":
		_ = s.call(ctx, "step", name)
	case "finally": // the error of the first step is returned after the other calls
		first, others, _ := strings.Cut(name, "+")
		err = s.call(ctx, "step", first)
		for call := range strings.SplitSeq(others, "+") {
			verb, name, _ := strings.Cut(call, ":")
			err = cmp.Or(err, s.call(ctx, verb, name))
		}
	case "blame":
		err = stream.Reject(s.call(ctx, "finally", name))
	case "reject":
		err = stream.Reject(errors.New(name))
	case "fail":
		err = errors.New(name)
	}
	return err
}

// needAll rejects its job unless all children succeed.
func needAll(ctx context.Context, children ...stream.Record) error {
	outcomes, err := job.All[struct{}](ctx, "parts", children...)
	if slices.ContainsFunc(outcomes, func(o job.Outcome[struct{}]) bool { return o.Err != nil }) {
		return stream.Reject(errors.New("a part is missing"))
	}
	return err
}

func (s *shop) step(ctx context.Context, name string) error {
	s.mu.Lock()
	s.calls = append(s.calls, name)
	n := len(s.calls)
	s.mu.Unlock()
	switch name {
	case "flaky":
		return fmt.Errorf("503 in call %d", n)
	case "broken":
		return stream.Reject(errors.New("declined"))
	case "once":
		if n <= 4 {
			return stream.Reject(errors.New("declined"))
		}
	case "slow":
		<-ctx.Done()
	}
	return ctx.Err()
}

func (s *shop) requireCalls(want ...string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	kit.Eq(s.t, "calls", s.calls, want)
}

func settle() { time.Sleep(5 * time.Second) }

// start enqueues a job, lets it run as far as it gets, and returns its address.
func (s *shop) start(id, calls string) string {
	s.t.Helper()
	kit.Must(script.Enqueue(s.t.Context(), s.queue, calls, stream.JobID(id)))(s.t)
	settle()
	found := kit.Must(s.queue.Jobs().Get(s.t.Context(), id))(s.t)
	return jobAddress("q", found.Topic, found.Partition, found.Offset)
}

// requireJobs checks the ids of the open and dead jobs.
func (s *shop) requireJobs(want ...string) {
	s.t.Helper()
	var ids []string
	for found, err := range s.queue.Jobs().List(s.t.Context(), stream.JobFilter{}) {
		kit.Check(s.t, err)
		ids = append(ids, found.ID)
	}
	kit.Eq(s.t, "jobs", ids, want)
}

func (s *shop) request(method, address string, form url.Values) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(s.t.Context(), method, "http://localhost/"+address, strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.RemoteAddr = "127.0.0.1:1"
	w := httptest.NewRecorder()
	s.site.ServeHTTP(w, r)
	return w
}

func (s *shop) get(address string) string {
	s.t.Helper()
	w := s.request(http.MethodGet, address, nil)
	if w.Code != http.StatusOK {
		s.t.Fatalf("%s: status %d: %s", address, w.Code, textOf(w.Body.String()))
	}
	return w.Body.String()
}

var inlineTags, otherTags = regexp.MustCompile(`</?(a|span|b)\b[^>]*>`), regexp.MustCompile(`<[^>]*>`)

// textOf returns the words of a page.
func textOf(page string) string {
	text := otherTags.ReplaceAllString(inlineTags.ReplaceAllString(page, ""), " ")
	return strings.Join(strings.Fields(html.UnescapeString(text)), " ")
}

func (s *shop) sees(address string, texts ...string) {
	s.t.Helper()
	kit.Contains(s.t, textOf(s.get(address)), texts...)
}

// linkTo returns the address of the last link with this text, or "".
func (s *shop) linkTo(address, text string) (target string) {
	s.t.Helper()
	for _, match := range regexp.MustCompile(`href="([^"]*)">`+regexp.QuoteMeta(text)+`</a>`).FindAllStringSubmatch(s.get(address), -1) {
		target = html.UnescapeString(match[1])
	}
	return target
}

var hiddenFields = regexp.MustCompile(`type="hidden" name="([^"]*)" value="([^"]*)"`)

// ask opens a question, and returns its form with these names and values filled in.
func (s *shop) ask(question string, fields ...string) url.Values {
	s.t.Helper()
	form := url.Values{}
	for _, match := range hiddenFields.FindAllStringSubmatch(s.get(question), -1) {
		form.Set(match[1], html.UnescapeString(match[2]))
	}
	for i := 0; i < len(fields); i += 2 {
		form.Set(fields[i], fields[i+1])
	}
	return form
}

var formAction = regexp.MustCompile(`method="post" action="([^"]*)"`)

// actionOf opens a question, and returns the address to which a browser posts its form.
func (s *shop) actionOf(question string) string {
	s.t.Helper()
	return html.UnescapeString(formAction.FindStringSubmatch(s.get(question))[1])
}

// confirm opens a question, answers it with names and values in turns, and returns the words of the screen that follows.
func (s *shop) confirm(question string, fields ...string) string {
	s.t.Helper()
	return s.answer(question, s.ask(question, fields...))
}

// answer posts the form of a question, and returns the words of the screen that follows.
func (s *shop) answer(question string, form url.Values) string {
	s.t.Helper()
	w := s.request(http.MethodPost, question, form)
	settle()
	if w.Code == http.StatusSeeOther {
		return textOf(s.get(w.Header().Get("Location")))
	}
	return fmt.Sprint(w.Code, " ", textOf(w.Body.String()))
}

func admitAll(http.ResponseWriter, *http.Request) bool { return true }
