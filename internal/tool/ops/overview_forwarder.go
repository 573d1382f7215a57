package ops

import (
	"maps"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// ForwarderSummary describes a running forwarder.
type ForwarderSummary struct {
	Name         string   `json:"name"`
	Seeds        []string `json:"seeds"`
	Topics       []string `json:"topics"`
	Backlog      int64    `json:"backlog"`
	OldestMillis int64    `json:"oldest_ms"`
	Sent         int64    `json:"sent"`
	Dead         int64    `json:"dead"`
	Dropped      int64    `json:"dropped"`
	Failing      bool     `json:"failing,omitzero"`
	Blocked      bool     `json:"blocked,omitzero"`
	LastError    string   `json:"last_error,omitzero"`
	LastErrorAt  int64    `json:"last_error_at,omitzero"` // in ms since 1970
}

// Trouble returns one word for what keeps records from being sent, or "" if nothing does.
func (f ForwarderSummary) Trouble() string {
	switch {
	case f.Blocked:
		return "blocked"
	case f.Failing:
		return "offline"
	}
	return ""
}

// ForwarderTrouble returns the Trouble of the first forwarder that has any, or "".
func (o Overview) ForwarderTrouble() string {
	for _, f := range o.Forwarders {
		if trouble := f.Trouble(); trouble != "" {
			return trouble
		}
	}
	return ""
}

func summarizeForwarders(all map[string]stream.ForwarderMetrics) (summaries []ForwarderSummary) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		m := all[name]
		f := ForwarderSummary{
			Name: name, Seeds: m.Seeds, Topics: m.Topics, Backlog: m.Backlog, OldestMillis: m.Oldest.Milliseconds(),
			Sent: m.Sent, Dead: m.Dead, Dropped: m.Dropped, Failing: m.Failing, Blocked: m.Blocked,
		}
		if m.LastError != nil {
			f.LastError = m.LastError.Error()
			f.LastErrorAt = m.LastErrorAt.UnixMilli()
		}
		summaries = append(summaries, f)
	}
	return summaries
}
