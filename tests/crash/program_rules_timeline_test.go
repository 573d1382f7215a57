package crash

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// This file has the oracle's rules for Timeline and Rewind.

// A flowTimeline has to show what was certain when its reading began, and nothing that was impossible when that ended.
type flowTimeline struct {
	job         *flowJob
	from        int // in the history
	wasFinished bool
	events      []stream.JobEvent
}

var eventKinds = map[flowVerb]string{
	verbTry: "step", verbSleep: "sleep", verbAwait: "await", verbReceive: "receive", verbAll: "all", verbUndo: "undo",
}

// lap returns the part of the timeline that belongs to one. The children and the undos of all come after the last.
func (t *flowTimeline) lap(n int) *flowTimeline {
	part := &flowTimeline{job: t.job}
	for _, e := range t.events {
		if e.Outcome == "continued" {
			n--
		} else if n == 0 {
			part.events = append(part.events, e)
		}
	}
	return part
}

// lastLap returns the number of the lap that the timeline ends with.
func (t *flowTimeline) lastLap() int { return t.count("change", "", "continued") }

// index returns where the event of a call is, or -1.
func (t *flowTimeline) index(c *flowCall) int {
	lap := 0
	for i, e := range t.events {
		if e.Outcome == "continued" {
			lap++
		}
		if lap == c.lap && e.Kind == eventKinds[c.verb] && e.Name == c.name && e.Outcome != "dropped" {
			return i
		}
	}
	return -1
}

// count returns how many events there are of a sort. The name "" matches all.
func (t *flowTimeline) count(kind, name, outcome string) (n int) {
	for _, e := range t.events {
		if e.Kind == kind && (name == "" || e.Name == name) && e.Outcome == outcome {
			n++
		}
	}
	return n
}

func (t *flowTimeline) String() string {
	var text strings.Builder
	for _, e := range t.events {
		fmt.Fprintf(&text, "\n\t%s %s %s %s%s%s", e.Kind, e.Name, e.Outcome, e.Box, e.Value, e.Error)
	}
	return text.String() + "\n"
}

func (o *flowOracle) requireShown(isKept bool, t *flowTimeline, format string, args ...any) {
	if !isKept {
		o.require(false, t.job, "timeline: %s, as read from %d on:%v", fmt.Sprintf(format, args...), t.from, t)
	}
}

// savedAt returns the moment from which a call has had a note for certain, or notYet. A step also waits if the queue is stopping.
func (o *flowOracle) savedAt(j *flowJob, c *flowCall) int {
	events := o.events[j]
	at := events.of(callReturns, c).firstAt(callReturns)
	for _, wait := range events.of(callWaits, c) {
		if c.verb != verbTry || len(events.ofAttempt(wait.attempt).of(stepRuns, c)) > 0 {
			return min(at, wait.at)
		}
	}
	return at
}

func (o *flowOracle) checkTimeline(t *flowTimeline) {
	j := t.job
	for _, c := range j.calls {
		i := t.index(c)
		o.requireShown(i >= 0 || o.savedAt(j, c) > t.from, t, "%s is missing", c.name)
		if i < 0 {
			continue
		}
		o.checkShownCall(t, c, &t.events[i])
		for _, other := range j.calls {
			isEarlier := o.savedAt(j, other) < o.events[j].of(callBegins, c).first().at
			o.requireShown(!isEarlier || t.index(other) < i, t, "%s comes before %s", c.name, other.name)
		}
	}

	events := o.events[j]
	o.requireShown(t.lastLap() == 0 || events.ofLap(t.lastLap()-1).has(continueBegins), t, "the job has not continued so often")
	o.requireShown(events.ofLap(t.lastLap()).firstAt(continueReturns) > t.from, t, "a lap is missing")
	if j.isChild() || j.undoOf != nil {
		o.requireShown(t.count("parent", "", "") == 1, t, "the parent is missing")
	}
	successes := t.count("attempt", "", "succeeded")
	o.requireShown(successes == 0 || successes == 1 && events.has(finishBegins), t, "the job has not succeeded so often")
	o.requireShown(successes > 0 || events.firstAt(finishReturns) > t.from, t, "the success is missing")
	o.requireShown(t.count("attempt", "", "dead") <= len(events.of(jobDies, nil)), t, "the job has not died so often")
	stops := t.count("change", "", "cancelled") + t.count("change", "", "replaced") + t.count("attempt", "", "cancelled")
	o.requireShown(stops == 0 || o.mayBeStopped(j), t, "the job has not been stopped")
	for i := range t.events {
		o.checkShownEvent(t, &t.events[i])
	}
	o.checkShownMail(t)
}

func (o *flowOracle) checkShownCall(t *flowTimeline, c *flowCall, e *stream.JobEvent) {
	events := o.events[t.job]
	o.requireShown(len(events.of(callBegins, c)) > 0, t, "the handler has not called %s", c.name)
	if c.verb == verbTry && e.Outcome == "succeeded" {
		isSource := func(run flowEvent) bool {
			return run.reply == replyDone && (e.Value == nil || string(e.Value) == strconv.Quote(stepValue(run.attempt, c)))
		}
		o.requireShown(slices.ContainsFunc(events.of(stepRuns, c), isSource), t, "no call of %s has given that", c.name)
	}
	isForgotten := c.lap < t.lastLap() // with its value and its children
	for i, child := range c.children {
		if !isForgotten {
			o.checkShownChild(t, child, fmt.Sprintf("%s/%05d", c.name, i))
		}
	}
	if len(c.undos) > 0 && o.savedAt(t.job, c) < t.from && !o.mayHaveSucceeded(t.job) && !o.mayBeDisplaced(t.job) {
		isUndo := func(e stream.JobEvent) bool { return e.Kind == "undo-job" && e.Name == c.name }
		o.requireShown(slices.ContainsFunc(t.events, isUndo), t, "the jobs of %s are missing", c.name)
	}

	seen := events.of(callReturns, c).last()
	if seen.at == 0 || seen.at > t.from || c.verb == verbAll || c.verb == verbTry && o.mayBeRenewed(t.job, c) {
		return
	}
	want := []string{"succeeded"}
	switch {
	case seen.outcome.failure != nil && c.verb == verbTry:
		want = []string{"failed", "interrupted"}
	case seen.outcome.failure != nil:
		want = []string{"timed-out"}
	case seen.outcome.values[0] != "":
		mayLack := isForgotten || !o.keepsValues && (events.has(finishBegins) || o.mayBeStopped(t.job) || o.mayBeDisplaced(t.job))
		isRight := string(e.Value) == strconv.Quote(seen.outcome.values[0])
		o.requireShown(isRight || e.Value == nil && mayLack, t, "the value of %s is not %v", c.name, seen.outcome)
	}
	o.requireShown(slices.Contains(want, e.Outcome), t, "%s has returned %v", c.name, seen.outcome)
}

func (o *flowOracle) checkShownChild(t *flowTimeline, child *flowJob, name string) {
	i := slices.IndexFunc(t.events, func(e stream.JobEvent) bool { return e.Kind == "child" && e.Name == name })
	o.requireShown(i >= 0, t, "the child %s is missing", child.name)
	if i < 0 {
		return
	}
	outcome := t.events[i].Outcome
	isPossible := map[string]bool{
		"waiting":   true,
		"succeeded": o.events[child].has(finishBegins),
		"dead":      o.events[child].has(jobDies),
		"cancelled": o.mayBeStopped(child),
		"replaced":  o.mayBeStopped(child) || o.mayBeDisplaced(child),
		"dropped":   o.mayEndWith(child, answerUnknown),
	}
	o.requireShown(isPossible[outcome] && (outcome == "succeeded" || o.successSeenAt(child) > t.from), t, "%s is not %s", child.name, outcome)
}

// checkShownEvent judges what any event may say.
func (o *flowOracle) checkShownEvent(t *flowTimeline, e *stream.JobEvent) {
	o.requireShown(e.Value == nil || o.keepsValues || !t.wasFinished, t, "the finished job has kept a value")
	o.requireShown(e.End.IsZero() || !e.End.Before(e.Time), t, "%s %s ends before it begins", e.Kind, e.Name)
	if e.Outcome == "unread" && e.Value != nil {
		isUnread := func(message *flowOrder) bool {
			return string(e.Value) == strconv.Quote(message.value) && o.receivedAt(message) > t.from
		}
		o.requireShown(slices.ContainsFunc(o.messages(t.job.id, e.Box), isUnread), t, "%s is not unread", e.Value)
	}
}

// checkShownMail looks for the unread messages of a job that has its id, or has been the last to have that.
func (o *flowOracle) checkShownMail(t *flowTimeline) {
	j := t.job
	events := o.events[j]
	isLast := j.nextRound == nil || !events.has(finishBegins)
	if !isLast || len(o.successors(j)) > 0 || o.mayBeStopped(j) {
		return
	}
	for _, box := range flowBoxes {
		want := slices.DeleteFunc(o.unread(j, box), func(message *flowOrder) bool {
			return message.to > min(t.from, events.firstAt(finishBegins)) || o.mayHaveTaken(j, message)
		})
		shown := slices.DeleteFunc(slices.Clone(t.events), func(e stream.JobEvent) bool { return e.Outcome != "unread" || e.Box != box })
		o.requireShown(len(shown) >= len(want), t, "the box %s has %d unread messages", box, len(want))
	}
}

// rewound judges a call of Rewind by the timeline after it, and records what it has dropped. It reports whether it has had an effect.
func (o *flowOracle) rewound(order *flowOrder, target *flowCall, t *flowTimeline) (hasEffect bool) {
	j := t.job
	events := o.events[j]
	hasEffect = t.count("change", "", "rewound") > len(events.of(jobRewound, nil))
	o.requireShown(hasEffect || !order.isDone, t, "the rewind is missing")
	o.require(!hasEffect || order.refusal == nil, j, "rewind: it is refused, and has an effect")
	if !hasEffect {
		o.checkRefusal(order, target)
		return false
	}
	// The job may have continued since the operator has chosen the name.
	calls := slices.DeleteFunc(slices.Clone(j.calls), func(c *flowCall) bool { return c.lap != t.lastLap() })
	i := slices.IndexFunc(calls, func(c *flowCall) bool { return c.name == target.name })
	o.require(i >= 0, j, "rewind: %s is a call of an earlier lap", target.name)
	if i >= 0 {
		target = calls[i]
	}

	o.require(!o.isRunning(j), j, "rewind: the handler is running")
	var dropped []*flowCall
	for _, c := range calls {
		isDropped := t.lap(c.lap).count(eventKinds[c.verb], c.name, "dropped") > len(events.of(callDropped, c))
		if saved := o.savedAt(j, c); saved != notYet {
			isLater := saved >= o.savedAt(j, target)
			o.require(isDropped == isLater || c.isBeside(target), j, "rewind: %s is dropped: %v", c.name, isDropped)
			o.require(!isDropped || !o.mayBarRewind(j, c), j, "rewind: it drops %s", c.name)
		}
		if isDropped {
			dropped = append(dropped, c)
		}
	}
	o.record(j, flowEvent{what: jobRewound, lap: target.lap, call: target})
	for _, c := range dropped {
		o.record(j, flowEvent{what: callDropped, lap: c.lap, call: c})
	}
	return true
}

// mayBarRewind reports whether no rewind may drop a call that has been saved. For a Receive without an outcome, that is not known.
func (o *flowOracle) mayBarRewind(j *flowJob, c *flowCall) bool {
	seen := o.events[j].of(callReturns, c).last()
	isUndone := slices.ContainsFunc(j.calls, func(undo *flowCall) bool {
		isKnownToBeFor := undo.then == c && (undo.hasToken || c.group == nil) // otherwise another step may have come between them
		return undo.verb == verbUndo && isKnownToBeFor && o.savedAt(j, undo) != notYet
	})
	return c.verb == verbAll || c.verb == verbUndo || isUndone || c.verb == verbReceive && seen.at > 0 && seen.outcome.failure == nil
}

// checkRefusal looks for a reason.
func (o *flowOracle) checkRefusal(order *flowOrder, target *flowCall) {
	j := order.job
	events := o.events[j]
	switch {
	case order.refusal == nil:
	case errors.Is(order.refusal, stream.ErrUnknownJob):
		o.require(events.has(finishBegins) || o.mayBeStopped(j) || o.mayBeDisplaced(j), j, "rewind: %v", order.refusal)
	case strings.Contains(order.refusal.Error(), "in work"): // a job is in work before its handler can say so
	case o.savedAt(j, target) > order.from:
	case events.has(jobDies) && len(o.line(j)) > 1:
	case events.ofLap(target.lap).has(continueBegins):
	default:
		isBarred := slices.ContainsFunc(j.calls, func(c *flowCall) bool {
			// In a group, an Undo may seem to be for a step of any branch.
			isUndoOfGroup := c.verb == verbUndo && c.group != nil && c.group == target.group
			mayBeDropped := len(events.of(callBegins, c)) > 0 && (o.savedAt(j, c) >= o.savedAt(j, target) || c.isBeside(target) || isUndoOfGroup)
			mayHaveMessage := c.verb == verbReceive && len(events.of(callReturns, c)) == 0 && o.hasFault(events.of(callBegins, c).first().at, notYet)
			return mayBeDropped && (o.mayBarRewind(j, c) || mayHaveMessage)
		})
		o.require(isBarred, j, "rewind: %v", order.refusal)
	}
}
