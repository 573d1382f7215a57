package web_test

import (
	"context"
	"errors"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

// odd holds what must stay text. Each way to let it through leaves "<evil" or a character that checkText refuses.
const odd = "<evil a='1'>\"&x=#/../%41\\ \x1b[1m\u202e\u0085\x00\xff"

var (
	links     = regexp.MustCompile(`(?:href|src)="([^"]*)"`)
	nextLinks = regexp.MustCompile(`rel="next" href="([^"]*)"`)
	rowLinks  = regexp.MustCompile(`class="record" href="([^"]*)"`)
	forms     = regexp.MustCompile(`method="post" action="([^"]*)"`)
	hidden    = regexp.MustCompile(`type="hidden" name="([^"]*)" value="([^"]*)"`)
	titles    = regexp.MustCompile(`<h1>([^<]*)`)
)

var localPage = web.LocalPage

// find returns the text of the pattern's group in each match.
func find(pattern *regexp.Regexp, page string) (texts []string) {
	for _, match := range pattern.FindAllStringSubmatch(page, -1) {
		texts = append(texts, html.UnescapeString(match[1]))
	}
	return texts
}

// request is that of a browser on the same machine. It crosses no network.
func request(ctx context.Context, method, address string) *http.Request {
	r := httptest.NewRequestWithContext(ctx, method, "http://localhost:7070/runnel/", nil)
	r.URL.RawQuery = strings.TrimPrefix(address, "?")
	r.RemoteAddr = "127.0.0.1:5000"
	return r
}

// answerTo returns the request with which a browser confirms the question on a page.
func answerTo(ctx context.Context, page string) *http.Request {
	form := url.Values{}
	for _, match := range hidden.FindAllStringSubmatch(page, -1) {
		form.Set(match[1], html.UnescapeString(match[2]))
	}
	r := request(ctx, http.MethodPost, find(forms, page)[0])
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Body = io.NopCloser(strings.NewReader(form.Encode()))
	return r
}

// serve returns the answer, after the checks that hold for every answer.
func serve(t testing.TB, h http.Handler, r *http.Request) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	header := w.Result().Header
	policy := header.Get("Content-Security-Policy")
	isStrict := strings.Contains(policy, "frame-ancestors 'none'") && !strings.Contains(policy, "unsafe")
	if !isStrict || header.Get("X-Content-Type-Options") != "nosniff" {
		t.Fatalf("%s has the headers %v", r.URL, header)
	}
	if strings.HasPrefix(header.Get("Content-Type"), "text/html") && r.Context().Err() == nil && w.Body.Len() > 0 {
		checkText(t, r.URL.RawQuery, w.Body.String())
	}
	return w
}

func checkText(t testing.TB, address, page string) {
	t.Helper()
	at := strings.IndexFunc(page, func(r rune) bool {
		return !strings.ContainsRune("\t\r\n", r) && (unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r))
	})
	for _, trace := range []string{"<evil", "ZgotmplZ", "%!s(", "%!d("} {
		if !strings.Contains(address, "!") && !strings.Contains(address, "%21") || trace == "<evil" {
			at = max(at, strings.Index(page, trace))
		}
	}
	if at >= 0 {
		t.Fatalf("%q shows %q", address, page[max(0, at-150):min(len(page), at+50)])
	}
	if !utf8.ValidString(page) || !strings.HasSuffix(strings.TrimSpace(page), "</html>") {
		t.Fatalf("%q is not whole, or not UTF-8: %q", address, page)
	}
}

func get(t testing.TB, h http.Handler, address string) string {
	t.Helper()
	w := serve(t, h, request(t.Context(), http.MethodGet, address))
	if w.Code != http.StatusOK {
		t.Fatalf("%s: status %d: %s", address, w.Code, w.Body)
	}
	return w.Body.String()
}

func shows(t testing.TB, page string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(html.UnescapeString(page), text) {
			t.Fatalf("%q is missing from %s", text, page)
		}
	}
}

// crawl gets every address that links lead to from the overview and from more, and returns the answers.
func crawl(t *testing.T, h http.Handler, more ...string) map[string]*httptest.ResponseRecorder {
	t.Helper()
	answers := map[string]*httptest.ResponseRecorder{}
	for open := append(more, "?"); len(open) > 0; open = open[1:] {
		address := open[0]
		if answers[address] != nil || address == "" || address == "#main" {
			continue
		}
		if address[0] != '?' || len(answers) > 2000 {
			t.Fatalf("link %d leads to %q", len(answers), address)
		}
		w := serve(t, h, request(t.Context(), http.MethodGet, address))
		answers[address] = w
		if strings.HasPrefix(w.Header().Get("Content-Type"), "text/html") {
			open = append(open, find(links, w.Body.String())...)
		}
		open = append(open, w.Header().Get("Location"))
	}
	return answers
}

// collect returns what the pattern finds on a page and on all its next pages.
func collect(t *testing.T, h http.Handler, address string, pattern *regexp.Regexp) (found []string) {
	t.Helper()
	for range 500 {
		page := get(t, h, address)
		found = append(found, find(pattern, page)...)
		next := find(nextLinks, page)
		if len(next) == 0 {
			return found
		}
		address = next[len(next)-1]
	}
	t.Fatalf("the pages do not end: %s", address)
	return nil
}

// query returns the address with these names and values.
func query(pairs ...string) string {
	values := url.Values{}
	for i := 0; i < len(pairs); i += 2 {
		values.Set(pairs[i], pairs[i+1])
	}
	return "?" + values.Encode()
}

func numbered(n int) (values []string) {
	for i := range n {
		values = append(values, fmt.Sprint("value ", i))
	}
	return values
}

// killJobs opens a queue on a topic and rejects a job with each reason.
func killJobs(t testing.TB, eng *stream.Engine, queue, topic string, reasons ...string) stream.Queue {
	ctx := t.Context()
	config := stream.QueueConfig{Group: queue, Topics: []string{topic}, Lease: time.Hour}
	q := kit.Must(eng.NewQueue(ctx, config))(t)
	for _, reason := range reasons {
		kit.Check(t, q.Reject(ctx, errors.New(reason), kit.Must(q.Receive(ctx, 1))(t)...))
	}
	return q
}

// joinGroup adds a member that has read one record.
func joinGroup(t testing.TB, eng *stream.Engine, group, instance, topic string) {
	c := kit.Must(eng.NewConsumer(t.Context(), stream.ConsumerConfig{
		Group: group, InstanceID: instance, Topics: []string{topic}, Reset: stream.ResetEarliest,
	}))(t)
	kit.Must(c.Poll(t.Context(), 1))(t)
	kit.Check(t, c.Commit(t.Context()))
}

// fillOddly puts odd bytes into every field that users write, in the topic "t" and in readers of it.
func fillOddly(t testing.TB, eng *stream.Engine) {
	streamtest.CreateTopic(t, eng, "t", 1)
	headers := []stream.Header{{Key: odd, Value: []byte(odd)}, stream.JobID(odd)}
	streamtest.ProduceRecords(t, eng, "t",
		stream.Record{Key: []byte(odd), Value: []byte(odd), Headers: headers},
		stream.Record{Key: []byte(`"quoted"`), Value: []byte("{\"<evil>\u202e\":[\"\u0085\x7f\xff\"]}")},
		stream.Record{Key: []byte(" .. "), Value: []byte("<evil>\r\n\u202e")},
		stream.Record{Key: []byte("tombstone")},
		stream.Record{Key: []byte{}, Value: []byte{}, Headers: []stream.Header{stream.NotBefore(time.Now().Add(time.Hour))}},
	)
	killJobs(t, eng, "q", "t", odd, `"quoted"`)
	killJobs(t, eng, "q"+odd, "t", " ")
	joinGroup(t, eng, "g"+odd, odd, "t")
	joinGroup(t, eng, `".."`, "", "t")
}

func listJobs(t testing.TB, eng *stream.Engine, queue string) (jobs []string) {
	for job, err := range eng.Jobs(queue).List(t.Context(), stream.JobFilter{}) {
		kit.Check(t, err)
		jobs = append(jobs, fmt.Sprint(job.Offset, " ", job.State))
	}
	return jobs
}
