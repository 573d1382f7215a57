package web_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The module stream/outbox/drivers has the same with a real relay.
func TestOutbox(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		kit.Eq(t, "shown without a relay", strings.Contains(get(t, h, "?"), "Outbox"), false)
		now := time.Now()
		for _, c := range []struct {
			report stream.OutboxMetrics
			want   []string
		}{
			{stream.OutboxMetrics{At: now, Leader: true, Pending: 7}, []string{"Healthy", "Outbox shop", "sending"}},
			{stream.OutboxMetrics{At: now}, []string{"Healthy", "standing by"}},
			{stream.OutboxMetrics{At: now, Pending: 1, Oldest: 2 * time.Minute}, []string{"Outbox behind"}},
			{stream.OutboxMetrics{At: now, Failed: 1, Failure: "row 3 <b>"}, []string{"Outbox stuck", "row 3 <b>"}},
			{stream.OutboxMetrics{At: now.Add(-time.Hour)}, []string{"Outbox stalled"}},
			{stream.OutboxMetrics{Err: errors.New("no connection")}, []string{"Outbox failing", "no connection", "not counted yet"}},
		} {
			internals.OutboxReportsOf(eng).Set("shop", 1, c.report.Leader, c.report, nil)
			shows(t, get(t, h, "?"), c.want...)
		}
	})
}
