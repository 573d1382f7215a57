package remotecopy

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// A meter is a proxy on loopback. It notes the requests of both systems alike, and can make the store slow or fail.
type meter struct {
	*httptest.Server
	putDelay atomic.Int64 // ns
	isDown   atomic.Bool

	mu       sync.Mutex
	requests []request // in the order of their answers
}

type request struct {
	method, path      string
	isList            bool
	bytes             int64 // of its body
	arrived, answered time.Time
}

func newMeter(store string) *meter {
	m := &meter{}
	proxy := &httputil.ReverseProxy{
		// The header Host stays, since it is signed.
		Rewrite:      func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = "http", store },
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
	}
	m.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if m.isDown.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		noted := request{
			method: r.Method, path: r.URL.Path, isList: r.URL.Query().Has("prefix"), bytes: r.ContentLength, arrived: time.Now(),
		}
		if r.Method == http.MethodPut {
			time.Sleep(time.Duration(m.putDelay.Load()))
		}
		proxy.ServeHTTP(w, r)

		m.mu.Lock()
		defer m.mu.Unlock()
		noted.answered = time.Now()
		m.requests = append(m.requests, noted)
	}))
	return m
}

// since returns the requests that have arrived after a time, and are answered.
func (m *meter) since(begin time.Time) []request {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(m.requests), func(r request) bool { return r.arrived.Before(begin) })
}

// setRequests sets the rates of requests since a time, in the two classes of S3's prices. DELETE is free.
func (m *meter) setRequests(s harness.Sample, begin time.Time) {
	each := 1 / time.Since(begin).Hours()
	s[harness.WritesPerHour], s[harness.ReadsPerHour] = 0, 0
	for _, r := range m.since(begin) {
		switch {
		case r.isList || r.method == http.MethodPut || r.method == http.MethodPost:
			s[harness.WritesPerHour] += each
		case r.method != http.MethodDelete:
			s[harness.ReadsPerHour] += each
		}
	}
}

func (m *meter) sentSince(begin time.Time) (bytes int64) {
	for _, r := range m.since(begin) {
		bytes += r.bytes
	}
	return bytes
}
