package web_test

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestForwarder(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		tags := regexp.MustCompile(`(<[^>]*>\s*)+`)
		overview := func() string { return tags.ReplaceAllString(get(t, h, "?"), " ") }
		kit.Eq(t, "shown without a forwarder", strings.Contains(overview(), "Forwarder"), false)
		streamtest.Produce(t, eng, "readings", "a", "b", "c")
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "up", stream.Offsets{{Topic: "readings"}: {}}))
		kit.Advance(7 * time.Second)

		m := stream.ForwarderMetrics{Seeds: []string{"a:1", "b:2"}, Topics: []string{"readings"}, Sent: 4, Dropped: 5, Dead: 6}
		internals.AddForwarder(eng, "up", func() stream.ForwarderMetrics { return m })
		shows(t, overview(), "Healthy", "Forwarder up", "Backlog 3", "Oldest 7",
			"Sent since start 4", "Dropped since start 5", "Dead letters 6", "a:1, b:2")

		m.LastError = errors.New("no <b>route")
		m.LastErrorAt = time.Now()
		shows(t, overview(), "Healthy", "Last error, at 2000-01-01", "no <b>route")
		m.Failing = true
		shows(t, overview(), "Forwarder offline", "Cause no <b>route")
		m.Blocked = true
		shows(t, overview(), "Forwarder blocked")
	})
}
