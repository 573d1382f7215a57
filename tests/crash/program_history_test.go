package crash

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"
	"time"
)

// A flowHistory is all that the program and its operator have seen. The oracle has no other state, so a restore only has to
// forget what came after the backup.
type flowHistory struct {
	clock  int         // numbers the events, orders and faults
	times  []time.Time // of each of those numbers, from 1 on
	jobs   []*flowJob
	events map[*flowJob]flowEvents
	orders []*flowOrder
	faults []int // each has cut short the attempts that were running
}

type flowWhat string

const (
	jobSent         flowWhat = "is sent" // it may exist from now on
	jobStored       flowWhat = "is stored"
	jobDuplicate    flowWhat = "is a duplicate"
	jobStarts       flowWhat = "starts" // text: its token
	callBegins      flowWhat = "calls"
	callWaits       flowWhat = "waits in"
	callReturns     flowWhat = "returns from"
	stepRuns        flowWhat = "runs"            // text: the step's token
	stepCut         flowWhat = "is cancelled in" // the context of the step has ended, and not by a timeout
	continueBegins  flowWhat = "calls Continue"
	continueReturns flowWhat = "has continued"
	callDropped     flowWhat = "loses" // by a rewind
	jobRewound      flowWhat = "is rewound to"
	jobAborts       flowWhat = "aborts"
	jobDies         flowWhat = "dies of"
	finishBegins    flowWhat = "calls Finish" // text: the result
	finishReturns   flowWhat = "has finished"
	finishRefused   flowWhat = "may not finish"
	attemptEnds     flowWhat = "ends its attempt"
)

type flowEvent struct {
	at      int // 0: there is no such event
	time    time.Time
	attempt int
	lap     int
	what    flowWhat
	call    *flowCall
	text    string
	reply   stepReply
	effect  time.Time // when that of a step's call arrives; zero: it has none
	outcome flowOutcome
}

type flowEvents []flowEvent

// of returns the events of one sort. A nil call matches all. Of any other, only those since a rewind has dropped it count.
func (es flowEvents) of(what flowWhat, c *flowCall) (found flowEvents) {
	for _, e := range es {
		if e.what == what && (c == nil || e.call == c) {
			found = append(found, e)
		} else if e.what == callDropped && e.call == c {
			found = nil
		}
	}
	return found
}

func (es flowEvents) after(at int) flowEvents {
	i, _ := slices.BinarySearchFunc(es, at+1, func(e flowEvent, at int) int { return e.at - at })
	return es[i:]
}

func (es flowEvents) before(at int) flowEvents { return es[:len(es)-len(es.after(at-1))] }

func (es flowEvents) ofAttempt(number int) flowEvents {
	return slices.DeleteFunc(slices.Clone(es), func(e flowEvent) bool { return e.attempt != number })
}

func (es flowEvents) ofLap(lap int) flowEvents {
	return slices.DeleteFunc(slices.Clone(es), func(e flowEvent) bool { return e.lap != lap })
}

func (es flowEvents) first() flowEvent {
	if len(es) == 0 {
		return flowEvent{}
	}
	return es[0]
}

func (es flowEvents) last() flowEvent { return es[max(len(es)-1, 0):].first() }

func (es flowEvents) has(what flowWhat) bool { return len(es.of(what, nil)) > 0 }

// firstAt returns when something first happened, or notYet.
func (es flowEvents) firstAt(what flowWhat) int { return cmp.Or(es.of(what, nil).first().at, notYet) }

const notYet = math.MaxInt

type orderVerb string

const (
	orderEnqueue    orderVerb = "Enqueue"
	orderPause      orderVerb = "Pause or Resume"
	orderRetry      orderVerb = "RunNow"
	orderRetryStep  orderVerb = "RetryStep"
	orderCancel     orderVerb = "Cancel"
	orderReplace    orderVerb = "Replace"
	orderSignal     orderVerb = "Signal"
	orderSend       orderVerb = "Send"
	orderRewind     orderVerb = "Rewind"
	orderCancelTree orderVerb = "CancelTree"

	// No operator gives these; see ownStops.
	orderAbort  orderVerb = "Abort"
	orderExpire orderVerb = "NotAfter"
)

// A flowOrder is a call of the operator. It takes effect between from and to, and for certain only if it is done.
type flowOrder struct {
	verb        orderVerb
	id, kind    string     // "": any
	replacement *flowJob   // of Replace
	dead        []*flowJob // that the operator has listed before RunNow
	job         *flowJob   // of Rewind and RetryStep
	name, value string     // of Signal and Send; the name is that of the box
	start       *flowJob   // of a Send that is a SendOrStart
	key         string     // of Send

	from, to   int
	began, end time.Time
	isDone     bool
	refusal    error // it says that the order has had no effect
}

func (o *flowOrder) selects(j *flowJob) bool {
	return (o.id == "" || o.id == j.id) && (o.kind == "" || o.kind == j.kind) && (o.job == nil || o.job == j) &&
		o.replacement != j.firstRound
}

func (h *flowHistory) tick() int {
	h.clock++
	h.times = append(h.times, time.Now())
	return h.clock
}

// firstTickAfter returns the first number that is later than a time, even if that has yet to be given.
func (h *flowHistory) firstTickAfter(t time.Time) int {
	return 1 + sort.Search(len(h.times), func(i int) bool { return h.times[i].After(t) })
}

func (h *flowHistory) record(j *flowJob, e flowEvent) {
	e.at = h.tick()
	e.time = time.Now()
	if !slices.Contains(h.jobs, j) {
		h.jobs = append(h.jobs, j)
	}
	h.events[j] = append(h.events[j], e)
}

func (h *flowHistory) recordOnce(j *flowJob, what flowWhat) {
	if j != nil && !h.events[j].has(what) {
		h.record(j, flowEvent{what: what})
	}
}

func (h *flowHistory) beginOrder(o *flowOrder) {
	o.from = h.tick()
	o.to = notYet
	o.began = time.Now()
	h.orders = append(h.orders, o)
}

func (h *flowHistory) endOrder(o *flowOrder, isDone bool) {
	o.to = h.tick()
	o.end = time.Now()
	o.isDone = isDone
}

// addFault also ends the call that the operator is making.
func (h *flowHistory) addFault() {
	if n := len(h.orders); n > 0 && h.orders[n-1].to == notYet {
		h.endOrder(h.orders[n-1], false)
	}
	h.faults = append(h.faults, h.tick())
}

// forgetAfter leaves what a kill at that moment would have left.
func (h *flowHistory) forgetAfter(at int) {
	for j, events := range h.events {
		h.events[j] = events[:len(events)-len(events.after(at))]
	}
	h.jobs = slices.DeleteFunc(h.jobs, func(j *flowJob) bool { return len(h.events[j]) == 0 })
	h.orders = slices.DeleteFunc(h.orders, func(o *flowOrder) bool { return o.from > at })
	h.faults = append(h.faults, at) // a backup lacks what was about to be stored, such as an Abort
	h.addFault()
}

// ordersFor returns the orders that may have hit a job after a moment.
func (h *flowHistory) ordersFor(j *flowJob, since int, verbs ...orderVerb) (orders []*flowOrder) {
	for _, o := range h.orders {
		if o.to > since && slices.Contains(verbs, o.verb) && o.selects(j) {
			orders = append(orders, o)
		}
	}
	return orders
}

func (h *flowHistory) hasFault(from, to int) bool {
	return slices.ContainsFunc(h.faults, func(at int) bool { return from < at && at < to })
}

// isCutShort reports whether a fault has hit the attempt of an event. That includes an order which has stopped the attempt, and
// which a crash has undone before it returned.
func (h *flowHistory) isCutShort(j *flowJob, e flowEvent) bool {
	attempt := h.events[j].ofAttempt(e.attempt)
	start, end := attempt.firstAt(jobStarts), attempt.firstAt(attemptEnds)
	mayBeUndone := func(o *flowOrder) bool { return o.from < end && start < o.to && o.to != notYet && !o.isDone }
	return h.hasFault(start, end) || slices.ContainsFunc(h.stopsOf(j), mayBeUndone)
}

// isRunning reports whether a job is in an attempt whose lease holds for certain.
func (h *flowHistory) isRunning(j *flowJob) bool {
	start := h.events[j].of(jobStarts, nil).last()
	attempt := h.events[j].ofAttempt(start.attempt)
	return start.at > 0 && !attempt.has(attemptEnds) && !attempt.has(continueBegins) && !h.hasFault(start.at, notYet)
}

// line returns the jobs that may exist and have the id of j, in the order in which they were sent.
func (h *flowHistory) line(j *flowJob) (jobs []*flowJob) {
	for _, other := range h.jobs {
		if (other == j || j.id != "" && other.id == j.id) && !h.events[other].has(jobDuplicate) {
			jobs = append(jobs, other)
		}
	}
	return jobs
}

// successors returns the jobs of the line that may have come after j.
func (h *flowHistory) successors(j *flowJob) (jobs []*flowJob) {
	line := h.line(j)
	for i, other := range line {
		mayBeOvertaken := other.firstRound != j.firstRound && other.firstRound.mayNotCome &&
			h.events[other].firstAt(jobStored) > h.events[j].firstAt(jobSent)
		if i > slices.Index(line, j) || mayBeOvertaken || h.mayHaveTakenIDBack(other, j) {
			jobs = append(jobs, other)
		}
	}
	return jobs
}

// mayHaveTakenIDBack reports whether a job may have come back while another of its id was dead. That does not stop a call which
// leaves it out: Rewind, RetryStep, or RunNow for another kind.
func (h *flowHistory) mayHaveTakenIDBack(j, dead *flowJob) bool {
	since := max(h.events[j].firstAt(jobDies), h.events[dead].firstAt(jobDies))
	return slices.ContainsFunc(h.ordersFor(j, since, orderRetry, orderRetryStep, orderRewind), func(order *flowOrder) bool {
		return order.refusal == nil && !order.selects(dead)
	})
}

// idsOfChildren returns those that the children of the jobs with an id may have had.
func (h *flowHistory) idsOfChildren(id string) (ids []string) {
	for _, j := range h.jobs {
		if id != "" && j.isChild() && j.parent.id == id && j.id != "" && j.id != id && !slices.Contains(ids, j.id) {
			ids = append(ids, j.id)
		}
	}
	return ids
}

// describe lists the events of a job, its line and its whole family, together with the orders and faults.
func (h *flowHistory) describe(j *flowJob) string {
	lines := map[int]string{}
	jobs := j.root().family()
	var related []*flowJob
	for above := j; above != nil; above = cmp.Or(above.parent, above.undoOf) {
		related = append(related, h.line(above)...)
	}
	for _, other := range related {
		jobs = append(jobs, other.family()...)
	}
	for _, other := range jobs {
		for _, e := range h.events[other] {
			lines[e.at] = fmt.Sprintf("%s %s%s attempt %d %s %s %s%s%s", e.time.Format("04:05.000"), other.describe(e.what == jobSent),
				strings.Repeat("+", e.lap), e.attempt, e.what, e.call.describe(), e.reply, e.text, strings.Join(e.outcome.values, ", "))
		}
	}
	for _, o := range h.orders {
		if o.verb != orderEnqueue && o.verb != orderPause && slices.ContainsFunc(jobs, o.selects) {
			lines[o.from] = fmt.Sprintf("%s OPERATOR: %s id %q kind %q %s %s %s, until %d, done: %v, refusal: %v", o.began.Format("04:05.000"),
				o.verb, o.id, o.kind, o.name, o.key, o.value, o.to, o.isDone, o.refusal)
		}
	}
	for _, at := range h.faults {
		lines[at] = h.times[at-1].Format("04:05.000") + " FAULT"
	}

	var text strings.Builder
	for at := range h.clock + 1 {
		if line, ok := lines[at]; ok {
			fmt.Fprintf(&text, "\n%5d %s", at, line)
		}
	}
	return text.String()
}

func (j *flowJob) describe(isInFull bool) string {
	if !isInFull {
		return j.name
	}
	text := fmt.Sprintf("%s (id %q, %s", j.name, j.id, j.kind)
	if j.parent != nil {
		text += ", below " + j.parent.name
	}
	if j.undoOf != nil {
		text += ", undo of " + j.undoOf.name
	}
	if !j.deadline.IsZero() {
		text += ", not after " + j.deadline.Format("04:05.000")
	}
	return text + ")"
}

func (c *flowCall) describe() string {
	if c == nil {
		return ""
	}
	text := strings.TrimSpace(c.name + " " + c.box)
	if c.runsToEnd {
		text += " [to its end]"
	}
	if c.hasToken {
		text += " [with a token]"
	}
	if c.group != nil {
		text += " [in a group]"
	}
	return text
}
