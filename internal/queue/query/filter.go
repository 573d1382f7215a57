package query

import (
	"bytes"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Filter selects jobs. Fields with the zero value select all.
type Filter struct {
	States    []jobtable.State // without it, accepted jobs are selected only by their ID
	ID        string
	IDPrefix  string
	Key       []byte
	Topic     string
	Partition *int32
	Offset    *int64
	Error     string // a part of the reason
	ErrorKind string // see rules.KindOf
	Kind      string // see kafka.HeaderKind
	// Places, unless it is nil, leaves out the jobs at all other places. It is for changes, and does not apply to the history.
	Places kafka.Places
}

// NarrowTo restricts the filter to those of these states that it already selects. It modifies and keeps the slice.
func (f *Filter) NarrowTo(states []jobtable.State) {
	f.States = slices.DeleteFunc(states, func(state jobtable.State) bool { return !f.Wants(state) })
	if len(f.States) == 0 {
		f.States = []jobtable.State{jobtable.Finished} // none has it
	}
}

// Wants reports whether the filter selects jobs in a state.
func (f *Filter) Wants(state jobtable.State) bool {
	switch {
	case len(f.States) > 0:
		return slices.Contains(f.States, state)
	case state == jobtable.Accepted:
		return f.ID != ""
	}
	return state != jobtable.Unclassified && state != jobtable.Uncommitted
}

// CancelsUndos reports whether a cancel with this filter names undos. One by a state, a key or an id is meant for workflows, and must not
// remove the undo that an earlier cancel has started.
func (f *Filter) CancelsUndos() bool {
	return f.Kind != "" || f.Offset != nil || rules.IsHeldUndo(f.Error) || rules.IsHeldUndo(f.ErrorKind)
}

// Waivers returns the checks whose errors the filter names, and which RunNow therefore turns off.
func (f *Filter) Waivers() kafka.Waivers {
	return kafka.WaiversIn(f.Error) | kafka.WaiversIn(f.ErrorKind)
}

// RepeatsWork reports whether RunNow with this filter revives a dead job even if a later job of its id has succeeded. Only an offset names
// that job, since both have the id.
func (f *Filter) RepeatsWork() bool { return f.Offset != nil }

// ReleasesHeldUndos reports whether RunNow with this filter is meant for held undos too. A retry of all dead jobs, or of a kind, is not.
func (f *Filter) ReleasesHeldUndos() bool {
	return f.Offset != nil || rules.IsHeldUndo(f.Error) || f.ErrorKind != ""
}

func (f *Filter) wantsPartition(p *ledger.Partition) bool {
	return (f.Topic == "" || f.Topic == p.TP.Topic) && (f.Partition == nil || *f.Partition == p.TP.Partition)
}

// wantsStatus applies the conditions of the filter that need no record. A cancelled job counts as finished, although it keeps its entry
// while it runs.
func (f *Filter) wantsStatus(job *jobtable.Job) bool {
	if job.Is(jobtable.Cancelled) {
		return false
	}
	if f.ErrorKind != "" && ((job.Attempts == 0 && !job.State.IsDead()) || rules.KindOf(job.Reason) != f.ErrorKind) {
		return false
	}
	hasOffset := f.Offset == nil || (job.Offset <= *f.Offset && *f.Offset < job.End())
	hasID := (f.ID == "" || f.ID == job.ID) && strings.HasPrefix(job.ID, f.IDPrefix)
	return f.Wants(job.State) && hasID && hasOffset && strings.Contains(job.Reason, f.Error)
}

func (f *Filter) wantsRecord(rec *records.Record) bool {
	if f.Kind != "" {
		if kind, _ := rec.Header(kafka.HeaderKind); string(kind) != f.Kind {
			return false
		}
	}
	return f.Key == nil || (rec.Key != nil && bytes.Equal(f.Key, rec.Key))
}
