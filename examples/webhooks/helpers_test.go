package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// world is the service with its callers and customers. All are in memory, since a socket would stop virtual time.
type world struct {
	*testing.T
	eng      *stream.Engine
	began    time.Time
	urls     customers
	customer http.HandlerFunc // stands for all of them
	caller   http.Client
	stop     func() // returns when the service has stopped

	mu       sync.Mutex
	arrivals []string
	log      strings.Builder
}

// inWorld runs test in virtual time, with a service for the customers ann, bob, and c0 to c19.
func inWorld(t *testing.T, customer http.HandlerFunc, test func(w *world)) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		w := &world{T: t, eng: eng, began: time.Now(), customer: customer}
		w.urls = customers{"ann": "https://ann.test/hook", "bob": "https://bob.test/hook"}
		for i := range 20 {
			w.urls[fmt.Sprint("c", i)] = "https://others.test/hook"
		}
		w.start()
		test(w)
	})
}

func (w *world) start() {
	listener := make(pipeListener)
	s := &service{urls: w.urls, transport: w, logger: slog.New(slog.NewTextHandler(w, nil))}
	eng := w.eng
	w.stop = streamtest.Go(w, func(ctx context.Context) error { return s.run(ctx, eng, listener) })
	w.caller.Transport = &http.Transport{DialContext: listener.dial}
}

// powerCut ends the service without warning, and starts it again.
func (w *world) powerCut() {
	w.eng = streamtest.PowerCut(w, w.eng)
	w.stop()
	w.start()
}

// RoundTrip takes the service's requests to the customers, and notes the time, host and body of each.
func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(r.Body) // it is in memory
	w.mu.Lock()
	w.arrivals = append(w.arrivals, fmt.Sprintf("%v %s %.20s", time.Since(w.began).Round(time.Second), r.URL.Host, body))
	w.mu.Unlock()
	answer := httptest.NewRecorder()
	w.customer(answer, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return answer.Result(), nil
}

// Write takes the service's log.
func (w *world) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(line)
}

// seen returns the requests to the customers and the log so far.
func (w *world) seen() (arrivals []string, log string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.arrivals), w.log.String()
}

// wantArrivals waits until no job is due, and compares all requests to the customers.
func (w *world) wantArrivals(want ...string) {
	w.Helper()
	streamtest.WaitCaughtUp(w, w.eng, queueConfig.Group)
	if got, _ := w.seen(); !slices.Equal(got, want) {
		w.Fatalf("the customers got\n%q, want\n%q", got, want)
	}
}

// call makes a request for a webhook, such as "ann/1?delay=2h", and returns the body of the answer.
func (w *world) call(method, webhook, body string, wantCode int) []byte {
	w.Helper()
	url := "http://service.test/customers/" + strings.Replace(webhook, "/", "/webhooks/", 1)
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	w.check(err)
	response, err := w.caller.Do(request)
	w.check(err)
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	w.check(err)
	if response.StatusCode != wantCode {
		w.Fatalf("%s %s: status %d, want %d: %s", method, webhook, response.StatusCode, wantCode, answer)
	}
	return answer
}

func (w *world) put(webhook, body string) {
	w.Helper()
	w.call("PUT", webhook, body, http.StatusAccepted)
}

func (w *world) wantStatus(webhook string, state stream.JobState, attempts int) status {
	w.Helper()
	var got status
	w.check(json.Unmarshal(w.call("GET", webhook, "", http.StatusOK), &got))
	if got.State != state || got.Attempts != attempts {
		w.Fatalf("%s is %+v, want %v after %d attempts", webhook, got, state, attempts)
	}
	return got
}

func (w *world) check(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// takes returns a customer that accepts each webhook after d.
func takes(d time.Duration) http.HandlerFunc {
	return func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-time.After(d):
		case <-r.Context().Done():
		}
	}
}

func accepts(http.ResponseWriter, *http.Request) {}

// pipeListener is a listener in memory.
type pipeListener chan net.Conn

func (l pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	l <- server
	return client, nil
}

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }
