//go:build linux

package fleet

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// job is the value of a record.
type job struct {
	ID, Key   string
	Due       time.Time
	Work      time.Duration
	HasOutput bool // it ends with a Finish, whose record has its id as the key and the attempt's name as the value
	FailsOnce bool
}

type eventKind string

const (
	// Events of a process.
	ready     eventKind = "ready"
	enqueued  eventKind = "enqueued"
	loadEnded eventKind = "load ended"
	frozen    eventKind = "frozen" // before the signal
	thawed    eventKind = "thawed" // after the signal
	killed    eventKind = "killed" // before the signal

	// Events of an attempt. One of the second to the fourth ends its work.
	started     eventKind = "started"
	succeeded   eventKind = "succeeded"
	failed      eventKind = "failed"
	interrupted eventKind = "interrupted"
	accepted    eventKind = "accepted"   // durably
	refused     eventKind = "refused"    // its Finish has certainly failed
	leaseLost   eventKind = "lease lost" // that is why it was interrupted
)

type event struct {
	Kind    eventKind
	Time    time.Time
	Process string `json:"-"`
	Attempt string
	Job     job `json:",omitzero"`
}

// lateness is how late a goroutine may wake up after the end of its context or of a freeze.
const lateness = time.Second

// attempt is one call of a handler.
type attempt struct {
	job
	name, process string
	times         map[eventKind]time.Time
	// It has relied on its lease from start to end. end is before start if it may have lost the lease before it began.
	start, end time.Time
}

func (a *attempt) has(kind eventKind) bool { return !a.times[kind].IsZero() }

func (a *attempt) String() string {
	return fmt.Sprintf("attempt %s of job %s from %s to %s", a.name, a.ID, a.start.Format(time.StampMilli), a.end.Format(time.StampMilli))
}

// findEnd gets the freezes and kills of all processes, in their order.
func (a *attempt) findEnd(disturbances []event) {
	endBy := func(t time.Time) {
		if !t.IsZero() && (a.end.IsZero() || t.Before(a.end)) {
			a.end = t
		}
	}
	endBy(a.times[succeeded])
	endBy(a.times[failed])
	if a.has(interrupted) {
		endBy(a.times[interrupted].Add(-lateness))
	}
	var lastFreeze time.Time
	for _, e := range disturbances {
		switch {
		case e.Process != a.process:
		case e.Kind == killed:
			endBy(e.Time)
		case e.Kind == frozen:
			lastFreeze = e.Time
		case a.start.Before(e.Time.Add(lateness)):
			endBy(lastFreeze)
		}
	}
}

// history is what a fleet has done, until its queue was empty.
type history struct {
	jobs     map[string]job      // those that were confirmed or have started
	attempts []*attempt          // by start
	outputs  map[string][]string // by job, the names of attempts
}

func newHistory(events []event, outputs []stream.Record) *history {
	h := &history{jobs: map[string]job{}, outputs: map[string][]string{}}
	attempts := map[string]*attempt{}
	var disturbances []event
	for _, e := range events {
		switch e.Kind {
		case enqueued:
			h.jobs[e.Job.ID] = e.Job
		case started:
			h.jobs[e.Job.ID] = e.Job
			attempts[e.Attempt] = &attempt{job: e.Job, name: e.Attempt, process: e.Process, start: e.Time, times: map[eventKind]time.Time{}}
		case succeeded, failed, interrupted, accepted, refused:
			attempts[e.Attempt].times[e.Kind] = e.Time
		case frozen, thawed, killed:
			disturbances = append(disturbances, e)
		}
	}
	h.attempts = slices.SortedFunc(maps.Values(attempts), func(a, b *attempt) int { return a.start.Compare(b.start) })
	for _, a := range h.attempts {
		a.findEnd(disturbances)
	}
	for _, r := range outputs {
		h.outputs[string(r.Key)] = append(h.outputs[string(r.Key)], string(r.Value))
	}
	return h
}

// violations returns the promises that were broken.
func (h *history) violations() []string { return slices.Concat(h.checkStarts(), h.checkEnds()) }

func (h *history) hasOutputOf(a *attempt) bool { return slices.Contains(h.outputs[a.ID], a.name) }

func (h *history) checkStarts() (found []string) {
	acceptedByID := map[string]*attempt{}
	lastByKey := map[string]*attempt{} // the one that ends last
	for _, a := range h.attempts {
		if a.start.Before(a.Due) {
			found = append(found, fmt.Sprintf("%v is early by %v", a, a.Due.Sub(a.start)))
		}
		isAccepted := a.has(accepted) || h.hasOutputOf(a)
		hadLease := isAccepted || !a.end.Before(a.start)
		if !hadLease {
			continue
		}
		if earlier := acceptedByID[a.ID]; earlier != nil {
			found = append(found, fmt.Sprintf("%v follows the accepted %v", a, earlier))
		}
		if isAccepted {
			acceptedByID[a.ID] = a
		}
		last := lastByKey[a.Key]
		if last != nil && a.start.Before(last.end) {
			found = append(found, fmt.Sprintf("%v shares its key with %v", a, last))
		}
		if last == nil || a.end.After(last.end) {
			lastByKey[a.Key] = a
		}
	}
	return found
}

func (h *history) checkEnds() (found []string) {
	hasSucceeded := map[string]bool{}
	for _, a := range h.attempts {
		hasSucceeded[a.ID] = hasSucceeded[a.ID] || a.has(succeeded)
		if a.has(refused) && h.hasOutputOf(a) {
			found = append(found, fmt.Sprintf("%v has a record, although its Finish was refused", a))
		}
	}
	for id, j := range h.jobs {
		switch {
		case !hasSucceeded[id]:
			found = append(found, fmt.Sprintf("job %s is lost", id))
		case j.HasOutput && len(h.outputs[id]) != 1:
			found = append(found, fmt.Sprintf("job %s has %d records: %v", id, len(h.outputs[id]), h.outputs[id]))
		}
	}
	return found
}

// longestPause returns the longest time between two starts that overlaps a period, and when it has ended.
func (h *history) longestPause(from, to time.Time) (longest time.Duration, end time.Time) {
	for i := 1; i < len(h.attempts); i++ {
		before, after := h.attempts[i-1].start, h.attempts[i].start
		if after.After(from) && before.Before(to) && after.Sub(before) > longest {
			longest = after.Sub(before)
			end = after
		}
	}
	return longest, end
}

// The check finds each kind of violation, and excuses only the process that was frozen.
func TestViolations(t *testing.T) {
	at := func(second int64, kind eventKind, process string) []event {
		return []event{{Kind: kind, Time: time.Unix(second, 0), Process: process, Attempt: process}}
	}
	run := func(process string, j job, from, to int64) []event {
		events := append(at(from, started, process), at(to, succeeded, process)...)
		events[0].Job = j
		return events
	}
	a, b := job{ID: "a"}, job{ID: "b"}
	overlap := slices.Concat(run("p", a, 1, 9), run("q", b, 5, 6))
	finish := run("p", job{ID: "a", HasOutput: true}, 1, 2)
	for _, c := range []struct {
		want    string
		outputs int
		events  []event
	}{
		{"", 1, finish},
		{"has 0 records", 0, finish},
		{"has 2 records", 2, finish},
		{"was refused", 1, slices.Concat(finish, at(3, refused, "p"))},
		{"is lost", 0, []event{{Kind: enqueued, Job: a}}},
		{"is early", 0, run("p", job{Due: time.Unix(2, 0)}, 1, 3)},
		{"follows the accepted", 0, slices.Concat(run("p", a, 1, 2), at(3, accepted, "p"), run("q", a, 4, 5))},
		{"shares its key", 0, slices.Concat(overlap, at(2, frozen, "r"), at(8, thawed, "r"))},
		{"", 0, slices.Concat(overlap, at(2, frozen, "p"), at(8, thawed, "p"))},
	} {
		outputs := slices.Repeat([]stream.Record{{Key: []byte("a"), Value: []byte("p")}}, c.outputs)
		got := strings.Join(newHistory(c.events, outputs).violations(), "; ")
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
