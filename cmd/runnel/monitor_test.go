package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The command serves the figures of the chosen queues, and none for one that it cannot measure.
func TestMonitor(t *testing.T) {
	p := newServers(t, false, fillTwoQueues).servePage("monitor --servers $BROKER --listen 127.0.0.1:0 --group first,missing")
	_, body, err := p.request("GET", "")
	kit.Check(t, err)
	kit.Contains(t, body, `runnel_queue_ready_records{queue="first"} 1`, `runnel_queue_dead_records{queue="first"} 1`,
		"runnel_metrics_incomplete 1")
	kit.Eq(t, "other queues", strings.Contains(body, `"second"`) || strings.Contains(body, `"missing"`), false)
	p.URL = strings.TrimSuffix(p.URL, "metrics")
	p.expect("GET", "readyz", http.StatusOK, "serving")
}
