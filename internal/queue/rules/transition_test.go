package rules

import (
	"math"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// transitionCase is an event that happens to a job in each of some states. The wall clock is at 1000, the steady clock at
// 500, and the queue has three attempts and one slot for each key.
type transitionCase struct {
	name       string
	in         []jobtable.State
	job        jobtable.Job
	event      Event
	deadLetter string
	want       jobtable.Job // of a finished job, only the state counts
	keepsState bool
}

func TestTransitions(t *testing.T) {
	hasCase := map[EventKind]bool{}
	for _, cases := range [][]transitionCase{
		admissionCases(), startCases(), attemptCases(), endCases(), successionCases(), handlerCases(),
		endingCases(),
	} {
		for _, c := range cases {
			hasCase[c.event.Kind] = true
			r := Rules{MaxAttempts: 3, PerKey: 1, HasDeadLetter: c.deadLetter != "", Wall: 1000, Steady: 500}
			for _, c.job.State = range c.in {
				if c.keepsState {
					c.want.State = c.job.State
				}
				got := Transition(c.job, &c.event, r)
				if got != c.want && (got.State != jobtable.Finished || c.want.State != jobtable.Finished) {
					t.Errorf("event %d, %s, in %s:\ngot  %+v\nwant %+v", c.event.Kind, c.name, c.job.State, got, c.want)
				}
			}
		}
	}
	kit.Eq(t, "kinds of events with a case", len(hasCase), int(Noted)+1)
}

type status = jobtable.Job

const (
	slot     = jobtable.HasSlot
	hasRun   = jobtable.Started
	waited   = jobtable.Waited
	unread   = jobtable.NeverRead | jobtable.Unreadable
	sleeps   = jobtable.Suspended | waited
	runFlags = jobtable.Alone | jobtable.Draining
)

var (
	inWork          = []jobtable.State{jobtable.InWork}
	awaitingWorkers = []jobtable.State{jobtable.Fresh, jobtable.Ready, jobtable.PoisonCandidate}
)

func in(states ...jobtable.State) []jobtable.State { return states }

// admissionCases has the events that end a wait for something other than a worker.
func admissionCases() (cases []transitionCase) {
	for kind, states := range map[EventKind][]jobtable.State{
		Classified: in(jobtable.Unclassified),
		TimeCame:   in(jobtable.Scheduled, jobtable.Retrying),
		TxnEnded:   in(jobtable.Deferred),
		Requeued:   append(in(jobtable.Held, jobtable.Retrying, jobtable.Deferred), awaitingWorkers...),
	} {
		add := func(name string, isBehindTxn bool, job, want status) {
			e := Event{Kind: kind, IsBehindTxn: isBehindTxn}
			cases = append(cases, transitionCase{name: name, in: states, job: job, event: e, want: want})
		}
		add("needs nothing", false, status{NotBefore: 1000}, status{State: jobtable.Fresh, NotBefore: 1000})
		add("has waited", false, status{Flags: waited | jobtable.Unreadable, RetryAt: 500, ReadyBatch: 7},
			status{State: jobtable.Ready, Flags: waited, RetryAt: 500})
		add("is early", true, status{NotBefore: 1001, Key: 1, Flags: slot},
			status{State: jobtable.Scheduled, NotBefore: 1001, Key: 1, Flags: waited})
		add("is behind a transaction", true, status{Key: 1, Flags: slot}, status{State: jobtable.Deferred, Key: 1})
		add("has run before the transaction", true, status{Flags: hasRun}, status{State: jobtable.Ready, Flags: hasRun})
		add("needs a slot", false, status{Key: 1}, status{State: jobtable.Held, Key: 1})
		add("has a delay left", false, status{RetryAt: 501}, status{State: jobtable.Retrying, RetryAt: 501, Flags: waited})
		add("has crashed twice", false, status{Crashes: 2}, status{State: jobtable.PoisonCandidate, Crashes: 2})
	}

	withSlot := status{Key: 1, Flags: slot | hasRun}
	return append(cases, []transitionCase{
		{name: "duplicate", in: in(jobtable.Unclassified), event: Event{Kind: Classified, IsDuplicate: true, Reason: "bad"}},
		{name: "invalid", in: in(jobtable.Unclassified), event: Event{Kind: Classified, Reason: "bad"},
			want: status{State: jobtable.Dead, Time: 1000, Reason: "bad"}},
		{name: "keeps its slot", in: in(jobtable.Retrying, jobtable.Scheduled), job: withSlot, event: Event{Kind: TimeCame},
			want: status{State: jobtable.Ready, Key: 1, Flags: slot | hasRun}},
		{name: "never read", in: in(jobtable.Retrying), job: status{Flags: unread, RetryAt: 400},
			event: Event{Kind: TimeCame}, want: status{State: jobtable.Unclassified}},
		{name: "gives up its slot", in: awaitingWorkers, job: withSlot, event: Event{Kind: Requeued},
			want: status{State: jobtable.Held, Key: 1, Flags: hasRun}},
		{name: "needs no slot yet", in: append(in(jobtable.Scheduled), DeadStates...), job: withSlot,
			event: Event{Kind: Requeued}, want: status{Key: 1, Flags: hasRun}, keepsState: true},
		{name: "at once", in: in(jobtable.Held), job: status{Key: 1}, event: Event{Kind: GotSlot},
			want: status{State: jobtable.Fresh, Key: 1, Flags: slot}},
		{name: "after a wait", in: in(jobtable.Held), job: status{Key: 1}, event: Event{Kind: GotSlot, WasHeld: true},
			want: status{State: jobtable.Ready, Key: 1, Flags: slot | waited}},
	}...)
}

// startCases has what happens to a job that is about to start.
func startCases() []transitionCase {
	return []transitionCase{
		{name: "beside others", in: awaitingWorkers, job: status{Attempts: 1}, event: Event{Kind: Started},
			want: status{State: jobtable.InWork, Attempts: 2, Flags: hasRun}},
		{name: "alone, and very often", in: awaitingWorkers, job: status{Attempts: math.MaxInt32},
			event: Event{Kind: Started, IsAlone: true},
			want:  status{State: jobtable.InWork, Attempts: math.MaxInt32, Flags: hasRun | jobtable.Alone}},
		{name: "before its first attempt", in: awaitingWorkers, job: status{Flags: slot}, event: Event{Kind: ClockWentBack},
			want: status{State: jobtable.Scheduled, Flags: waited}},
		{name: "its due time counts no more", in: awaitingWorkers, job: status{NotBefore: 900}, event: Event{Kind: Started},
			want: status{State: jobtable.InWork, Attempts: 1, Flags: hasRun}},
		{name: "it has woken before the clock stepped back", in: in(jobtable.Retrying), job: status{Flags: hasRun, NotBefore: 2000},
			event: Event{Kind: TimeCame}, want: status{State: jobtable.Ready, Flags: hasRun, NotBefore: 2000}},
		{name: "its pause ends early", in: in(jobtable.Retrying), job: status{Flags: waited, RetryAt: 900}, event: Event{Kind: Unpostponed},
			want: status{State: jobtable.Ready, Flags: waited, RetryAt: 500}},
		{name: "fresh", in: in(jobtable.Fresh), job: status{Flags: slot}, event: Event{Kind: SetAside, Line: FirstLine},
			want: status{State: jobtable.Ready, Flags: slot | waited, ReadyBatch: FirstLine}},
		{name: "was held", in: in(jobtable.Ready), job: status{Flags: slot | waited}, event: Event{Kind: SetAside, Line: FirstLine},
			want: status{State: jobtable.Ready, Flags: slot | waited, ReadyBatch: FirstLine, RetryAt: 500}},
		{name: "after its hour", in: in(jobtable.Ready), job: status{ReadyBatch: FirstLine}, event: Event{Kind: TakenFromLine},
			keepsState: true},
		{name: "round lost", in: awaitingWorkers, job: status{Flags: slot}, event: Event{Kind: RoundLost},
			want: status{State: jobtable.Dead, Time: 1000, Reason: "the job has continued, and a repair has lost the arguments of its round"}},
		{name: "late undo", in: awaitingWorkers, job: status{Flags: slot}, event: Event{Kind: UndoHeld},
			want: status{State: jobtable.Dead, Time: 1000, Reason: ReasonHeldUndo}},
		{name: "lowered", in: awaitingWorkers, job: status{Flags: slot, Attempts: 4}, event: Event{Kind: AttemptsLowered},
			want: status{State: jobtable.Dead, Attempts: 4, Time: 1000, Reason: "MaxAttempts was lowered to 3"}},
		{name: "read before", in: awaitingWorkers, job: status{Key: 1, Flags: slot},
			event: Event{Kind: FoundDamaged, RetryAt: 600},
			want:  status{State: jobtable.Retrying, Key: 1, Flags: slot | jobtable.Unreadable, RetryAt: 600}},
		{name: "never read", in: in(jobtable.Unclassified, jobtable.Uncommitted), job: status{Key: 1},
			event: Event{Kind: FoundDamaged, RetryAt: 600}, want: status{State: jobtable.Retrying, Flags: unread, RetryAt: 600}},
	}
}

// attemptCases has what happens to a job in work.
func attemptCases() []transitionCase {
	running := func(attempts int32, flags jobtable.Flags) status {
		return status{Attempts: attempts, Crashes: 1, Flags: slot | hasRun | flags, Reason: "old"}
	}
	after := func(state jobtable.State, attempts int32, crashes uint8, flags jobtable.Flags) status {
		return status{State: state, Attempts: attempts, Crashes: crashes, Flags: slot | hasRun | flags, Reason: "old"}
	}
	failed := func(state jobtable.State, attempts int32, retryAt int64) status {
		return status{State: state, Attempts: attempts, Flags: slot | hasRun | waited, RetryAt: retryAt, Time: 1000, Reason: "bad"}
	}
	dead := func(state jobtable.State, attempts int32, crashes uint8, reason string) status {
		return status{State: state, Attempts: attempts, Crashes: crashes, Flags: hasRun, Time: 1000, Reason: reason}
	}
	cases := []transitionCase{
		{name: "success", job: running(1, 0), event: Event{Kind: Accepted}},
		{name: "with a delay", job: running(2, runFlags), event: Event{Kind: Released, Reason: "bad", RetryAt: 501},
			want: failed(jobtable.Retrying, 2, 501)},
		{name: "without one", job: running(2, 0), event: Event{Kind: Released, Reason: "bad", RetryAt: 500},
			want: failed(jobtable.Ready, 2, 500)},
		{name: "last attempt", job: running(3, 0), event: Event{Kind: Released},
			want: dead(jobtable.Dead, 3, 0, client.ReasonLastRelease)},
		{name: "spared", job: running(4, 0), event: Event{Kind: Released, Reason: "bad", IsSpared: true},
			want: failed(jobtable.Ready, 2, 0)},
		{name: "spared early", job: running(1, 0), event: Event{Kind: Released, Reason: "bad", IsSpared: true},
			want: failed(jobtable.Ready, 1, 0)},
		{name: "no topic", job: running(1, runFlags), event: Event{Kind: Rejected, Reason: "bad"},
			want: dead(jobtable.Dead, 1, 0, "bad")},
		{name: "a topic", job: status{Flags: hasRun, RetryAt: 400}, event: Event{Kind: Rejected, Reason: "bad"},
			deadLetter: "dead", want: dead(jobtable.CopyPending, 0, 0, "bad")},
		{name: "first attempt", job: running(1, 0), event: Event{Kind: Snoozed},
			want: after(jobtable.Ready, 0, 0, waited|jobtable.Snoozed)},
		{name: "beyond the last attempt", job: running(5, 0), event: Event{Kind: Snoozed},
			want: after(jobtable.Ready, 2, 0, waited|jobtable.Snoozed)},
		{name: "as before", job: running(1, runFlags), event: Event{Kind: Returned, Before: WaitingStatus{jobtable.Fresh, slot, 0, 0}},
			want: status{State: jobtable.Fresh, Crashes: 1, Flags: slot, Reason: "old"}},

		{name: "once", job: status{Attempts: 1, Flags: hasRun | waited}, event: Event{Kind: Crashed},
			want: status{State: jobtable.Ready, Attempts: 1, Crashes: 1, Flags: hasRun}},
		{name: "twice", job: running(2, 0), event: Event{Kind: Crashed},
			want: after(jobtable.PoisonCandidate, 2, 2, 0)},
		{name: "first, in the last attempt", job: status{Attempts: 3, Flags: hasRun}, event: Event{Kind: Crashed},
			want: status{State: jobtable.Ready, Attempts: 3, Crashes: 1, Flags: hasRun}},
		{name: "last attempt, alone", job: running(3, jobtable.Alone), event: Event{Kind: Crashed, Reason: "crash"},
			want: dead(jobtable.Dead, 3, 1, "crash")},
		{name: "draining", job: running(3, runFlags), event: Event{Kind: Crashed}, want: after(jobtable.Ready, 2, 1, 0)},
		{name: "very often", job: status{Crashes: maxCrashes}, event: Event{Kind: Crashed},
			want: status{State: jobtable.PoisonCandidate, Crashes: maxCrashes}},
	}
	for _, flag := range []jobtable.Flags{0, jobtable.Cancelled} {
		cases = append(cases, []transitionCase{
			{name: "goes on", job: running(1, flag), event: Event{Kind: DrainBegan},
				want: after(jobtable.InWork, 1, 1, flag|jobtable.Draining)},
			{name: "goes on", job: running(1, flag), event: Event{Kind: WokenInWork},
				want: after(jobtable.InWork, 1, 1, flag|jobtable.Woken)},
			{name: "goes on", job: running(1, flag|jobtable.Alone), event: Event{Kind: Overran},
				want: after(jobtable.InWork, 1, 1, flag)},
			{name: "goes on", job: running(1, flag), event: Event{Kind: Noted},
				want: after(jobtable.InWork, 1, 1, flag|jobtable.HasNotes)},
		}...)
	}
	for kind, flag := range map[EventKind]jobtable.Flags{
		Cancelled: 0, Replaced: jobtable.Replaced, RecordRemoved: jobtable.Removed,
	} {
		want := after(jobtable.InWork, 1, 1, jobtable.Cancelled|flag)
		want.Time = 1000
		cases = append(cases, transitionCase{name: "keeps its slot", job: running(1, 0), event: Event{Kind: kind}, want: want})
	}
	cases = append(cases, []transitionCase{
		{name: "gives up its slot", job: status{Attempts: 4, Crashes: 1, RetryAt: 9, Flags: slot | hasRun | runFlags},
			event: Event{Kind: Suspended, Until: 2000},
			want:  status{State: jobtable.Scheduled, Attempts: 2, NotBefore: 2000, Since: 2000, Flags: hasRun | sleeps}},
		{name: "keeps its notes", job: status{Flags: hasRun | jobtable.HasNotes},
			event: Event{Kind: Returned, Before: WaitingStatus{State: jobtable.Fresh}},
			want:  status{State: jobtable.Fresh, Flags: jobtable.HasNotes}},
	}...)
	for _, kind := range []EventKind{Accepted, Released, Rejected, Snoozed, Suspended, Returned, Crashed} {
		e := Event{Kind: kind, Before: WaitingStatus{State: jobtable.Fresh}}
		cases = append(cases, transitionCase{name: "cancelled", job: running(1, jobtable.Cancelled), event: e})
	}
	for i := range cases {
		cases[i].in = inWork
	}
	return cases
}

// endCases has what happens to dead jobs, and the calls of Jobs.
func endCases() []transitionCase {
	owesCopy := in(jobtable.CopyPending, jobtable.CopyFailed)
	var notInWork []jobtable.State
	for _, state := range jobtable.States {
		if state != jobtable.InWork {
			notInWork = append(notInWork, state)
		}
	}
	long := strings.Repeat("x", MaxReason)
	dead := status{Attempts: 3, Crashes: 2, Time: 9, Reason: "bad", Since: 5, Flags: hasRun | waited | jobtable.Snoozed}
	return []transitionCase{
		{name: "with a note", in: owesCopy, job: status{Reason: long}, event: Event{Kind: Copied, Reason: "!"},
			want: status{State: jobtable.Dead, Reason: long[:MaxReason-4] + "...!"}},
		{name: "later again", in: owesCopy, event: Event{Kind: CopyFailed, RetryAt: 600},
			want: status{State: jobtable.CopyFailed, RetryAt: 600}},
		{name: "old enough", in: in(jobtable.Dead), event: Event{Kind: Dismissed}},
		{name: "not in work", in: notInWork, event: Event{Kind: Cancelled}},
		{name: "not in work", in: notInWork, event: Event{Kind: RecordRemoved}},
		{name: "not in work", in: notInWork, event: Event{Kind: Replaced}},
		{name: "needs a slot", in: in(jobtable.Scheduled), job: status{NotBefore: 2000, Since: 2000, Key: 1, Flags: sleeps},
			event: Event{Kind: Woken}, want: status{State: jobtable.Held, Since: 1000, Key: 1, Flags: waited}},
		{name: "later", in: awaitingWorkers, job: status{Since: 5, Key: 1, Flags: slot},
			event: Event{Kind: Rescheduled, Until: 2000},
			want:  status{State: jobtable.Scheduled, NotBefore: 2000, Since: 2000, Key: 1, Flags: waited}},
		{name: "earlier", in: in(jobtable.Scheduled, jobtable.Retrying),
			job: status{NotBefore: 2000, Since: 2000, RetryAt: 900, Flags: waited}, event: Event{Kind: Rescheduled, Until: 7},
			want: status{State: jobtable.Ready, NotBefore: 7, Since: 1000, Flags: waited}},

		{name: "waiting", in: in(jobtable.Scheduled, jobtable.Retrying),
			job: status{NotBefore: 2000, Since: 2000, RetryAt: 900, Attempts: 2, Reason: "bad"}, event: Event{Kind: RanNow},
			want: status{State: jobtable.Ready, Since: 1000, RetryAt: 500, Attempts: 2, Reason: "bad"}},
		{name: "dead", in: DeadStates, job: dead, event: Event{Kind: RanNow},
			want: status{State: jobtable.Ready, Since: 5, RetryAt: 500}},
		{name: "dead, with a key", in: DeadStates, job: status{Key: 1}, event: Event{Kind: RanNow},
			want: status{State: jobtable.Held, Key: 1, RetryAt: 500}},
		{name: "dead, with a blocked id", in: DeadStates, job: dead, event: Event{Kind: RanNow, IsDuplicate: true}},
		{name: "behind a transaction", in: in(jobtable.Scheduled), event: Event{Kind: RanNow, IsBehindTxn: true},
			want: status{State: jobtable.Deferred, RetryAt: 500}},
		{name: "never read", in: in(jobtable.Retrying), job: status{Flags: unread}, event: Event{Kind: RanNow},
			want: status{State: jobtable.Unclassified}},
	}
}

func successionCases() []transitionCase {
	const overdue, replacedInWork = jobtable.Overdue | waited, jobtable.Cancelled | jobtable.Replaced
	return []transitionCase{
		{name: "it keeps its slot", in: awaitingWorkers, job: status{Key: 1, Flags: slot}, event: Event{Kind: Postponed, RetryAt: 600},
			want: status{State: jobtable.Retrying, Key: 1, Flags: slot | waited, RetryAt: 600}},
		{name: "it stays dead", in: DeadStates, event: Event{Kind: Superseded}, keepsState: true, want: status{Flags: jobtable.Superseded}},
		{name: "it covers the earlier ones", in: DeadStates, event: Event{Kind: Superseded, CoversEarlier: true}, keepsState: true,
			want: status{Flags: jobtable.Superseded | jobtable.Replaces}},
		{name: "it does not come back", in: DeadStates, event: Event{Kind: RanNow, IsSuperseded: true}},
		{name: "an overdue job keeps its place", in: in(jobtable.Unclassified), job: status{Flags: overdue, ReadyBatch: 7},
			event: Event{Kind: Classified}, want: status{State: jobtable.Ready, Flags: overdue, ReadyBatch: 7}},
		{name: "its start ends that", in: awaitingWorkers, job: status{Flags: overdue}, event: Event{Kind: Started},
			want: status{State: jobtable.InWork, Flags: hasRun | waited, Attempts: 1}},
		{name: "an overdue attempt may succeed", in: inWork, event: Event{Kind: Replaced, IsOverdue: true},
			want: status{State: jobtable.InWork, Flags: replacedInWork | jobtable.Overdue, Time: 1000}},
		{name: "Cancel ends that", in: inWork, job: status{Flags: replacedInWork | jobtable.Overdue, Time: 700}, event: Event{Kind: Replaced},
			want: status{State: jobtable.InWork, Flags: replacedInWork, Time: 700}},
	}
}

// handlerCases has what package job asks for.
func handlerCases() []transitionCase {
	const extended = jobtable.Extended
	return []transitionCase{
		{name: "a kind has more attempts", in: inWork, job: status{Attempts: 3}, event: Event{Kind: Released, IsExtended: true},
			want: status{State: jobtable.Ready, Flags: extended | waited, Attempts: 3, Time: 1000}},
		{name: "each failure has to say so", in: inWork, job: status{Attempts: 4, Flags: extended}, event: Event{Kind: Released, Reason: "e"},
			want: status{State: jobtable.Dead, Attempts: 4, Time: 1000, Reason: "e"}},
		{name: "a snooze keeps their count", in: inWork, job: status{Attempts: 9, Flags: extended}, event: Event{Kind: Snoozed, Reason: "e"},
			want: status{State: jobtable.Ready, Flags: extended | waited, Attempts: 8, Reason: "e"}},
		{name: "a return leaves a doubt", in: inWork, event: Event{Kind: Returned, Doubt: DoubtRaised, Before: WaitingStatus{State: jobtable.Ready}},
			want: status{State: jobtable.Ready, Flags: jobtable.Interrupted}},
		{name: "a step settles it", in: inWork, job: status{Attempts: 1, Flags: jobtable.Interrupted},
			event: Event{Kind: Snoozed, Doubt: DoubtSettled}, want: status{State: jobtable.Ready, Flags: waited | jobtable.Snoozed}},
	}
}

func endingCases() []transitionCase {
	return []transitionCase{
		{name: "an abort finishes it", in: []jobtable.State{jobtable.InWork}, event: Event{Kind: Aborted, Reason: "no"}},
		{
			name: "it gives up its slot while its id is undone", in: []jobtable.State{jobtable.Fresh, jobtable.Ready},
			job: jobtable.Job{Key: 1, Flags: jobtable.HasSlot}, event: Event{Kind: Blocked, Until: 2000},
			want: jobtable.Job{Key: 1, State: jobtable.Scheduled, Flags: sleeps, NotBefore: 2000, Since: 2000},
		},
	}
}

func TestSlotOfARateRestsWithNoScheduledJob(t *testing.T) {
	job := jobtable.Job{State: jobtable.Ready, Key: 1, Flags: slot | hasRun}
	job = Transition(job, &Event{Kind: Rescheduled, Until: 2000}, Rules{PerKey: 1, IsRateOnly: true, Wall: 1000})
	kit.Eq(t, "scheduled, with a slot", []bool{job.State == jobtable.Scheduled, job.Is(slot)}, []bool{true, false})
}
