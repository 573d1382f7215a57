package crash

import (
	"slices"
	"time"
)

// This file has the oracle's rules for Send, SendOrStart and Receive. Each message has a value of its own. A history is shorter than the
// day for which a key is remembered.

// messages returns those that may have reached a box of an id, in their order.
func (o *flowOracle) messages(id, box string) (sends []*flowOrder) {
	for _, order := range o.orders {
		if order.verb == orderSend && order.id == id && order.name == box && order.refusal == nil {
			sends = append(sends, order)
		}
	}
	return sends
}

// earlierWithKey returns the messages of which one may be a repeat.
func (o *flowOracle) earlierWithKey(message *flowOrder) []*flowOrder {
	return slices.DeleteFunc(o.messages(message.id, message.name), func(other *flowOrder) bool {
		return message.key == "" || other.key != message.key || other.from >= message.from
	})
}

// receivedAt returns when a handler first reported a message, or notYet.
func (o *flowOracle) receivedAt(message *flowOrder) int {
	for _, j := range o.line(jobWithID(message.id)) {
		for _, e := range o.events[j].of(callReturns, nil) {
			if e.outcome.values[0] == message.value {
				return e.at
			}
		}
	}
	return notYet
}

// jobWithID stands for an id that may have no job.
func jobWithID(id string) *flowJob {
	j := &flowJob{name: id, id: id}
	j.firstRound = j
	return j
}

// mayHaveID reports whether a job may have been open or dead at some time since a moment.
func (o *flowOracle) mayHaveID(j *flowJob, since int) bool {
	events := o.events[j]
	hasEndedIt := func(stop *flowOrder) bool {
		mayStayDead := stop.verb == orderReplace && events.has(jobDies)
		return stop.isDone && events.firstAt(jobStored) < stop.from && stop.to < since && !mayStayDead
	}
	return events.firstAt(finishReturns) > since && !slices.ContainsFunc(o.ownStops(j), hasEndedIt)
}

// mayDropMail reports whether a job may have ended without a successor since a moment.
func (o *flowOracle) mayDropMail(j *flowJob, since int) bool {
	isCancel := func(stop *flowOrder) bool { return stop.verb != orderReplace || stop.id != j.id } // a replacement cancels descendants
	mayBeLast := j.nextRound == nil && o.events[j].has(finishBegins) || slices.ContainsFunc(o.stopsOf(j), isCancel) || o.mayBeDisplaced(j)
	return mayBeLast && o.mayHaveID(j, since)
}

// mayHaveTaken reports whether a job may have saved a message that its handler has not reported.
func (o *flowOracle) mayHaveTaken(j *flowJob, message *flowOrder) bool {
	events := o.events[j]
	return slices.ContainsFunc(j.calls, func(c *flowCall) bool {
		if c.box != message.name || len(events.of(callReturns, c)) > 0 {
			return false
		}
		return slices.ContainsFunc(events.of(callBegins, c), func(e flowEvent) bool {
			attempt := events.ofAttempt(e.attempt)
			return len(attempt.of(callWaits, c)) == 0 && attempt.firstAt(attemptEnds) > message.from
		})
	})
}

// unread returns the messages that are in a box for certain, unless a job that is open has just taken them.
func (o *flowOracle) unread(j *flowJob, box string) []*flowOrder {
	return slices.DeleteFunc(o.messages(j.id, box), func(message *flowOrder) bool {
		if !message.isDone || len(o.earlierWithKey(message)) > 0 || o.receivedAt(message) != notYet {
			return true
		}
		hasHadIDSince := o.events[j].firstAt(jobStored) < message.from && !o.events[j].has(jobDies)
		return !hasHadIDSince && slices.ContainsFunc(o.line(j), func(other *flowJob) bool {
			return other != j && (o.mayDropMail(other, message.from) || o.mayHaveTaken(other, message))
		})
	})
}

// isDropped reports whether a message had gone with the last job of its id when another job was sent.
func (o *flowOracle) isDropped(message *flowOrder, j *flowJob) bool {
	line := o.line(j)
	return slices.ContainsFunc(line, func(last *flowJob) bool {
		events := o.events[last]
		end := events.firstAt(finishReturns)
		if last.nextRound != nil || events.firstAt(finishBegins) < message.to || o.events[j].firstAt(jobSent) < end {
			return false
		}
		return !slices.ContainsFunc(o.successors(last), func(later *flowJob) bool { return o.events[later].firstAt(jobSent) < end })
	})
}

// checkMessage judges what Receive returns for the first time.
func (o *flowOracle) checkMessage(j *flowJob, c *flowCall, outcome flowOutcome) {
	if outcome.failure != nil {
		earliest := o.earliestTimeout(j, c)
		o.require(c.duration != 0 && !time.Now().Before(earliest), j, "wait: %s ends early", c.name)
		for _, message := range o.unread(j, c.box) {
			isInTime := message.end.Before(earliest) || message.to < o.events[j].of(callBegins, c).first().at
			o.require(!isInTime, j, "mail: %s is missed, and %s times out", message.value, c.name)
		}
		return
	}

	messages := o.messages(j.id, c.box)
	i := slices.IndexFunc(messages, func(message *flowOrder) bool { return message.value == outcome.values[0] })
	o.require(i >= 0, j, "mail: %v was not for this box", outcome)
	if i < 0 {
		return
	}
	got := messages[i]
	o.require(!o.isLate(j, c, got), j, "mail: %s has come after the deadline, and counts", got.value)
	o.require(!o.isDropped(got, j), j, "mail: %s was for a job that has ended without a successor", got.value)
	for _, message := range messages[i:] {
		o.require(o.receivedAt(message) == notYet, j, "mail: %s is received after %s", got.value, message.value)
	}
	for _, first := range o.earlierWithKey(got) {
		o.require(!first.isDone && o.receivedAt(first) == notYet, j, "mail: %s has the key of %s", got.value, first.value)
	}
	for _, message := range o.unread(j, c.box) {
		o.require(message.from >= got.from, j, "mail: %s is missed, and %s returns %s", message.value, c.name, got.value)
	}
}

// checkSend judges the return of Send.
func (o *flowOracle) checkSend(message *flowOrder) {
	line := o.line(jobWithID(message.id))
	earlier := o.earlierWithKey(message)
	if message.isDone && len(earlier) == 0 {
		mayHaveJob := slices.ContainsFunc(line, func(j *flowJob) bool { return o.mayHaveID(j, message.from) })
		o.require(mayHaveJob, jobWithID(message.id), "mail: %s is accepted, and no job has its id", message.value)
	}
	if message.refusal == nil {
		return
	}
	o.require(message.start == nil, jobWithID(message.id), "mail: %s is refused, though it can start a job", message.value)
	for _, j := range line {
		isRepeat := slices.ContainsFunc(earlier, func(first *flowOrder) bool { return first.isDone })
		o.require(!isRepeat, j, "mail: %s is refused, though its key is known", message.value)
		hasID := o.events[j].firstAt(jobStored) < message.from && o.goesOn(j)
		o.require(!hasID, j, "mail: %s is refused, though a job has its id", message.value)
	}
}

// goesOn reports whether a job that has been stored is open or dead for certain, or else a later round of it.
func (o *flowOracle) goesOn(j *flowJob) bool {
	if o.mayBeStopped(j) || o.mayBeDisplaced(j) {
		return false
	}
	return !o.events[j].has(finishBegins) || j.nextRound != nil && o.goesOn(j.nextRound)
}

// checkStartByMessage judges the start of any job. A message that has found an open job starts one only after a success or an Abort.
// One that starts two jobs breaks the rules for tokens.
func (o *flowOracle) checkStartByMessage(j *flowJob) {
	i := slices.IndexFunc(o.orders, func(order *flowOrder) bool { return order.start == j })
	if i < 0 {
		return
	}
	message := o.orders[i]
	hasFoundJob, mayFollowSuccess := false, false
	for _, other := range o.line(j) {
		events := o.events[other]
		mayHaveEnded := min(events.firstAt(finishBegins), events.firstAt(jobDies), o.firstStopAt(other)) < message.to
		hasFoundJob = hasFoundJob || events.firstAt(jobStored) < message.from && !mayHaveEnded
		mayFollowSuccess = mayFollowSuccess || events.has(finishBegins) && events.firstAt(finishReturns) > message.from || events.has(jobAborts)
	}
	o.require(!hasFoundJob || mayFollowSuccess, j, "mail: %s has found an open job, and starts another without a success", message.value)
}

// checkStartsAtEnd looks for a message of SendOrStart that has been left without a job.
func (o *flowOracle) checkStartsAtEnd() {
	for _, message := range o.orders {
		if message.start == nil || !message.isDone || o.receivedAt(message) != notYet || o.events[message.start].has(jobStarts) {
			continue
		}
		isExcused := slices.ContainsFunc(o.line(message.start), func(j *flowJob) bool {
			// A round may come after its deadline.
			isLater := func(stop *flowOrder) bool {
				isOwnAbort := stop.verb == orderAbort && stop.job == j
				return !isOwnAbort && max(stop.to, o.events[j].firstAt(jobStored)) > message.from
			}
			return slices.ContainsFunc(o.stopsOf(j), isLater) || o.events[j].has(jobDies) || o.mayHaveTaken(j, message)
		})
		o.require(isExcused, message.start, "mail: %s is unread, and has started no job", message.value)
	}
}
