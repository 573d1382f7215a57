package main

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// webPage is the page of a command that runs until the test ends.
type webPage struct {
	t   *testing.T
	URL string
	// proxy, if it is set, changes each request as a proxy would.
	proxy func(*http.Request)
}

func (f *fixture) servePage(line string) webPage {
	next, interrupt := f.background(line+" --json", nil)
	f.t.Cleanup(func() { kit.Eq(f.t, "exit status", interrupt(), 0) })
	p := webPage{t: f.t}
	kit.Check(f.t, json.Unmarshal([]byte(next()), &p))
	return p
}

func (p webPage) request(method, query string) (status int, body string, _ error) {
	request, err := http.NewRequest(method, p.URL+query, nil)
	if err != nil {
		return 0, "", err
	}
	if p.proxy != nil {
		p.proxy(request)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return response.StatusCode, string(text), err
}

// expect checks the status of the answer, after redirects, and a part of its text.
func (p webPage) expect(method, query string, wantStatus int, wantText string) {
	p.t.Helper()
	status, body, err := p.request(method, query)
	kit.Check(p.t, err)
	if status != wantStatus || !strings.Contains(body, wantText) {
		p.t.Fatalf("%s %s: want %d with %q, got %d:\n%s", method, query, wantStatus, wantText, status, body)
	}
}

func (p webPage) shows(query, text string) {
	p.t.Helper()
	p.expect("GET", query, http.StatusOK, text)
}

const (
	cancelDeadJobs = "?queue=mail&state=dead&change=cancel"
	closedNote     = "No program has the directory open"
	noSocketNote   = "only topics and records are shown"
)

// The page shows and changes a closed directory, and one whose program has the socket.
func TestWeb(t *testing.T) {
	for _, m := range []mode{closed, socket} {
		t.Run(string(m), func(t *testing.T) {
			f := newFixture(t, m, fillQueue)
			p := f.servePage("web $DIR --allow-changes")
			p.shows("", "billing")
			p.shows("?topic=orders&search=records&text=order+7", "Found 1 record")
			p.shows("?group=billing", "orders-1")
			p.shows("?queue=mail&state=dead", "cannot send order 2")
			p.shows(cancelDeadJobs, "Cancel 3 jobs?")
			p.expect("POST", cancelDeadJobs, http.StatusOK, "Cancelled 3 jobs.")
			p.shows("?queue=mail&state=dead", "No job has been given up.")
			if m == closed {
				kit.Check(t, kit.Must(stream.Open(f.dir, nil))(t).Close()) // the change has not kept the lock
			}
		})
	}
}

// The page finds a processor's key and knows its lag, even beside a program that cannot be asked.
func TestWebShowsAProcessor(t *testing.T) {
	kit.Slow(t)
	for _, m := range []mode{closed, socket, beside} {
		t.Run(string(m), func(t *testing.T) {
			p := newFixture(t, m, fillTill).servePage("web $DIR")
			p.shows("?list=processors", "?processor=till")
			p.shows("?processor=till&key=ann", "<bdi>1234</bdi>")
			p.shows("?processor=till&key=ann", "Found 0 late records. The search is complete.")
			p.shows("?processor=till&key=ann", "Found 1 dead letter. The search is complete.")
			p.shows("?processor=till&table=totals&kind=table", "<bdi>1234</bdi>")
			p.showsSoon("?find=ann", "<bdi>1234</bdi>")
			p.showsSoon("?processor=till", "<dt>Lag</dt><dd>1</dd>")
		})
	}
}

// showsSoon is shows for a text that the page leaves out while the machine is slow.
func (p webPage) showsSoon(query, text string) {
	p.t.Helper()
	for range 30 {
		if _, body, _ := p.request("GET", query); strings.Contains(body, text) {
			return
		}
	}
	p.shows(query, text)
}

// fillTill leaves a stopped processor with a total, a dead letter and an unread record. Further dead letters are not committed.
func fillTill(t *testing.T, e *stream.Engine) {
	streamtest.CreateTopic(t, e, "sales", 1)
	streamtest.Produce(t, e, "sales", "1234", "ann")
	p := kit.Must(state.New(e, state.Config{Name: "till", Logger: slog.New(slog.DiscardHandler)}))(t)
	state.Input[int]{Topic: "sales"}.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
		state.Table[int]{Name: "totals"}.Put(tx, "ann", r.Value)
		return nil
	})
	stop := streamtest.Go(t, p.Run)
	kit.Check(t, p.CatchUp(t.Context()))
	stop()
	streamtest.Produce(t, e, "sales", "5")

	producer := kit.Must(e.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: "open"}))(t)
	txn := kit.Must(producer.Begin(t.Context()))(t)
	for range 40 {
		kit.Must(txn.ProduceSync(t.Context(), &stream.Record{Topic: "till.dead", Value: []byte("ann")}))(t)
	}
}

// Beside a program without the socket, the page shows records, and says what the rest needs.
func TestWebWithoutSocket(t *testing.T) {
	p := newFixture(t, beside, fillQueue).servePage("web $DIR --allow-changes")
	p.shows("", noSocketNote)
	p.shows("?topic=orders", "order 9")
	p.expect("GET", "?queue=mail", http.StatusServiceUnavailable, "inspect.Serve")
	p.expect("POST", cancelDeadJobs, http.StatusServiceUnavailable, "inspect.Serve")
}

// When a program starts or stops, the page's next response reflects that.
func TestWebFollowsThePrograms(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, fillQueue)
	p := f.servePage("web $DIR")
	p.shows("", closedNote)
	e := kit.Must(stream.Open(f.dir, nil))(t)
	defer e.Close()
	p.shows("", noSocketNote)
	if runtime.GOOS != "windows" {
		kit.Check(t, inspect.Serve(e))
		p.shows("?queue=mail&state=dead", "cannot send order 2")
	}
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "refunds", stream.TopicConfig{}))
	kit.Check(t, e.Close())
	p.shows("", closedNote)
	p.shows("?list=topics", "refunds")

	e = kit.Must(stream.Open(f.dir, nil))(t)
	defer e.Close()
	p.shows("", noSocketNote)
	kit.Check(t, e.Close())
	p.shows("", closedNote)
}

// A program starts at its first attempt, whatever the page is reading at that moment.
func TestWebLetsProgramsStart(t *testing.T) {
	f := newFixture(t, closed, fillQueue)
	p := f.servePage("web $DIR --allow-changes")
	answered, done := make(chan error), make(chan struct{})
	var visitor sync.WaitGroup
	defer visitor.Wait()
	defer close(done)
	visitor.Go(func() {
		queries := []string{"", "?topic=orders", cancelDeadJobs}
		for i := 0; ; i++ {
			_, _, err := p.request("GET", queries[i%len(queries)])
			select {
			case answered <- err:
			case <-done:
				return
			}
		}
	})
	for range kit.Rounds(4, 100) {
		kit.Check(t, <-answered)
		e := kit.Must(stream.Open(f.dir, nil))(t)
		err := <-answered
		kit.Check(t, e.Close())
		kit.Check(t, err)
	}
}

// Both commands need the token, which is new each time, and allow changes only with their flag.
func TestWebGuards(t *testing.T) {
	kit.Slow(t)
	tokens := map[string]bool{}
	for line, flag := range map[string]string{
		"web $DIR": " --allow-changes",
		"serve $DIR --listen 127.0.0.1:0 --web 127.0.0.1:0": " --web-allow-changes",
	} {
		p := newFixture(t, closed, fillQueue).servePage(line)
		address := kit.Must(url.Parse(p.URL))(t)
		kit.Eq(t, "host", address.Hostname(), "127.0.0.1")
		tokens[address.Path] = true
		token := strings.Trim(address.Path, "/")
		for _, path := range []string{"/", "/" + token[1:] + "/", "/" + strings.Repeat("A", len(token)) + "/"} {
			stranger := webPage{t: t, URL: "http://" + address.Host + path}
			stranger.expect("GET", "", http.StatusForbidden, "token is missing or wrong")
			stranger.expect("POST", cancelDeadJobs, http.StatusForbidden, "token is missing or wrong")
		}
		p.expect("POST", cancelDeadJobs, http.StatusForbidden, "read-only")
		p.shows("?queue=mail&state=dead", "cannot send order 2")

		p = newFixture(t, closed, fillQueue).servePage(line + flag)
		p.expect("POST", cancelDeadJobs, http.StatusOK, "Cancelled 3 jobs.")
	}
	kit.Eq(t, "different tokens", len(tokens), 2)
}

// Behind a proxy, the refusal names the flag that helps, and the token is still needed.
func TestWebBehindAProxy(t *testing.T) {
	kit.Slow(t)
	const origin = "http://ops.example.com"
	proxy := func(origin, host string) func(*http.Request) {
		return func(r *http.Request) {
			r.Header.Set("Origin", origin)
			r.Host = host // "" is that of the connection
		}
	}
	for line, flag := range map[string]string{
		"web $DIR --allow-changes": "--trusted-origin",
		"serve $DIR --listen 127.0.0.1:0 --web 127.0.0.1:0 --web-allow-changes": "--web-trusted-origin",
	} {
		p := newFixture(t, closed, fillQueue).servePage(line)
		p.proxy = func(r *http.Request) { r.Header.Set("X-Forwarded-Proto", "http") }
		p.shows("", "billing")
		for _, host := range []string{"", "ops.example.com"} {
			p.proxy = proxy(origin, host)
			p.expect("POST", cancelDeadJobs, http.StatusForbidden, "with "+flag)
		}

		p = newFixture(t, closed, fillQueue).servePage(line + " " + flag + " " + origin + "/")
		for _, host := range []string{"", "ops.example.com"} {
			p.proxy = proxy("http://other.example.com", host)
			p.expect("POST", cancelDeadJobs, http.StatusForbidden, "only from the page itself")
			p.proxy = proxy(origin, host)
			p.expect("POST", "?queue=mail&change=pause", http.StatusOK, "The queue is paused.")
		}
		p.URL = "http://" + kit.Must(url.Parse(p.URL))(t).Host + "/"
		p.expect("GET", "", http.StatusForbidden, "token is missing or wrong")
	}
}

// Mistakes are named before anything is served or created.
func TestWebMistakes(t *testing.T) {
	f := newFixture(t, closed, nil)
	for line, want := range map[string]string{
		"web $DIR --listen 0.0.0.0:0":                                       "give --listen a loopback address",
		"web $DIR --listen :0":                                              "give --listen a loopback address",
		"web $DIR --listen 7070":                                            "--listen needs host:port",
		"web $DIR --trusted-origin ops.example.com":                         "is not an origin such as",
		"serve $TMP/new --listen 127.0.0.1:0 --web-trusted-origin http://a": "needs --web",
		"web $TMP/new":                                                      "new",
		"serve $TMP/new --listen 127.0.0.1:0 --web :0":                      "give --web a loopback address",
		"serve $TMP/new --listen 127.0.0.1:0 --web-allow-changes":           "needs --web",
	} {
		_, message, status := f.run(line, "")
		if status != 2 || !strings.Contains(message, want) {
			t.Errorf("%s: want status 2 with %q, got %d: %s", line, want, status, message)
		}
	}
	kit.Eq(t, "directories", len(kit.Must(os.ReadDir(f.tmp))(t)), 1)
}

// The page of a server has the same token and guards, and its changes arrive.
func TestWebOnServers(t *testing.T) {
	f := newServers(t, false, fillQueue)
	p := f.servePage("web --servers $BROKER")
	stranger := webPage{t: t, URL: "http://" + kit.Must(url.Parse(p.URL))(t).Host + "/"}
	stranger.expect("GET", "?queue=mail", http.StatusForbidden, "token is missing or wrong")
	p.expect("POST", cancelDeadJobs, http.StatusForbidden, "read-only")
	p.shows("?queue=mail&state=dead", "cannot send order 2")

	p = f.servePage("web --servers $BROKER --allow-changes")
	p.proxy = func(r *http.Request) { r.Header.Set("Origin", "http://other.example.com") }
	p.expect("POST", cancelDeadJobs, http.StatusForbidden, "--trusted-origin")
	p.proxy = nil
	p.expect("POST", cancelDeadJobs, http.StatusOK, "Cancelled 3 jobs.")
	kit.Eq(t, "dead jobs", f.engine.Metrics().Queues["mail"].Dead, 0)
}
