package timeline

import (
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// childList chooses the children that a timeline shows. Those that have failed come first, and those that have succeeded last.
type childList struct {
	failed, open, succeeded []jobtable.Event
	all                     int64
	openByCall              map[string]int // by the name of a call of All
}

func (l *childList) add(name string, child *jobtable.Child, withValue bool) {
	l.all++
	list := &l.failed
	switch child.Outcome {
	case jobtable.Succeeded:
		list = &l.succeeded
	case jobtable.NoOutcome:
		list = &l.open
		if l.openByCall == nil {
			l.openByCall = map[string]int{}
		}
		l.openByCall[callOfChild(name)]++
	}
	if len(*list) < maxChildren {
		*list = append(*list, childEvent(jobtable.EventChild, name, child, withValue))
	}
}

// callOfChild returns the name of the call of All that has such a child.
func callOfChild(name string) string { return name[:max(strings.LastIndexByte(name, '/'), 0)] }

var childOutcomes = [...]string{
	jobtable.NoOutcome: jobtable.OutcomeWaiting, jobtable.Succeeded: jobtable.OutcomeSucceeded, jobtable.Died: jobtable.OutcomeDead,
	jobtable.WasCancelled: jobtable.OutcomeCancelled, jobtable.WasReplaced: jobtable.OutcomeReplaced,
	jobtable.WasDuplicate: jobtable.OutcomeDropped, jobtable.WasRemoved: jobtable.OutcomeDropped,
}

// OutcomeOf converts the outcome of a job to the outcome of an event.
func OutcomeOf(o jobtable.Outcome) string { return childOutcomes[o] }

func childEvent(kind, name string, child *jobtable.Child, withValue bool) jobtable.Event {
	e := jobtable.Event{Kind: kind, Name: name, Place: child.Place, Outcome: OutcomeOf(child.Outcome)}
	switch {
	case child.Outcome != jobtable.Succeeded:
		e.Error = string(child.Value)
	case withValue && len(child.Value) > 0:
		e.Value = Clip(child.Value)
	}
	return e
}

// endCalls marks each call of All as succeeded if all its children have ended. No note records that moment, so the time of the job's next
// event serves as the end.
func (l *childList) endCalls(events []jobtable.Event) {
	present := roundStart(events)
	for i := range events {
		e := &events[i]
		if e.Kind != callnote.All || (i >= present && l.openByCall[e.Name] > 0) {
			continue
		}
		e.Outcome = jobtable.OutcomeSucceeded
		next := slices.IndexFunc(events[i+1:], func(e jobtable.Event) bool { return e.Position > 0 || e.Kind == jobtable.EventAttempt })
		if next >= 0 {
			e.End = max(events[i+1+next].Time, e.Time)
		}
	}
}

// events returns the chosen children by name, and a gap for the others.
func (l *childList) events() []jobtable.Event {
	maxFailed := maxChildren - min(len(l.open), minOpenChildren)
	chosen := slices.Concat(l.failed[:min(len(l.failed), maxFailed)], l.open, l.succeeded)
	chosen = chosen[:min(len(chosen), maxChildren)]
	slices.SortStableFunc(chosen, func(a, b jobtable.Event) int { return strings.Compare(a.Name, b.Name) })
	if others := l.all - int64(len(chosen)); others > 0 {
		chosen = append(chosen, jobtable.Event{Kind: jobtable.EventGap, Name: jobtable.EventChild, Count: others})
	}
	return chosen
}
