package ops

import (
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

const (
	// maxOutboxWait is how long a row may be pending before its outbox counts as behind.
	maxOutboxWait = time.Minute
	// maxOutboxSilence is how old the figures of a relay may be before it counts as stalled. A relay counts its rows at least once a
	// minute.
	maxOutboxSilence = 2 * time.Minute
)

// OutboxSummary is what the relay of an outbox reports.
type OutboxSummary struct {
	Name         string `json:"name"`
	Leader       bool   `json:"leader"`
	Error        string `json:"error,omitzero"`
	Counted      bool   `json:"counted"` // the fields below are known
	Stalled      bool   `json:"stalled,omitzero"`
	Pending      int64  `json:"pending"`
	Failed       int64  `json:"failed"`
	OldestMillis int64  `json:"oldest_ms"`
	Failure      string `json:"failure,omitzero"`
}

// Trouble returns one word for the problem that needs an operator, or "" if there is none.
func (o OutboxSummary) Trouble() string {
	switch {
	case o.Error != "":
		return "failing"
	case o.Stalled:
		return "stalled"
	case o.Failed > 0:
		return "stuck"
	case o.OldestMillis > maxOutboxWait.Milliseconds():
		return "behind"
	}
	return ""
}

// OutboxTrouble returns the Trouble of the first outbox that has any, or "".
func (o Overview) OutboxTrouble() string {
	for _, outbox := range o.Outboxes {
		if trouble := outbox.Trouble(); trouble != "" {
			return trouble
		}
	}
	return ""
}

// outboxesOf returns the outboxes whose relays run with this client. It sends no request.
func outboxesOf(c stream.Client) (outboxes []OutboxSummary) {
	reports := internals.OutboxReportsOf(c).All()
	for _, name := range slices.Sorted(maps.Keys(reports)) {
		m := reports[name]
		o := OutboxSummary{
			Name: name, Leader: m.Leader, Counted: !m.At.IsZero(),
			Pending: m.Pending, Failed: m.Failed, OldestMillis: m.Oldest.Milliseconds(), Failure: m.Failure,
		}
		o.Stalled = o.Counted && time.Since(m.At) > maxOutboxSilence
		if m.Err != nil {
			o.Error = m.Err.Error()
		}
		outboxes = append(outboxes, o)
	}
	return outboxes
}
