package main

import (
	"fmt"
	"net/http"
	"sync/atomic"

	"github.com/runnelmq/runnel/stream"
)

// monitor answers a platform's health checks, and Prometheus. It runs before the engine is open, since a standby is
// alive but must get no clients.
type monitor struct {
	source atomic.Pointer[func() stream.Metrics] // nil unless clients are served
}

func (m *monitor) setSource(metrics func() stream.Metrics) { m.source.Store(&metrics) }

func (m *monitor) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "alive") })
	mux.HandleFunc("GET /readyz", m.serveReadiness)
	mux.HandleFunc("GET /metrics", m.serveMetrics)
	return mux
}

func (m *monitor) serveReadiness(w http.ResponseWriter, _ *http.Request) {
	if m.source.Load() == nil {
		http.Error(w, "starting, standing by or stopping", http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "serving")
}

// serveMetrics gives a standby no series and no error, so that it raises no alert.
func (m *monitor) serveMetrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4")
	if metrics := m.source.Load(); metrics != nil {
		_ = (*metrics)().WritePrometheus(w) // the scraper has gone
	}
}
