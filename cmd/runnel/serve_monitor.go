package main

import (
	"fmt"
	"net/http"

	"github.com/runnelmq/runnel/stream"
)

// monitorHandler answers a platform's health checks, and Prometheus. It runs before the engine is open, since a standby is
// alive but must get no clients.
func monitorHandler(ready func() error, metrics func() stream.Metrics) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "alive") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := ready(); err != nil {
			http.Error(w, flagsForFields.Replace(err.Error()), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "serving")
	})
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		_ = metrics().WritePrometheus(w) // the scraper has gone
	})
	return mux
}
