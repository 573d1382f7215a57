package crash

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream/job"
)

// The flowOracle judges each event by the history before it. It knows the documented rules, and nothing of how they are kept.
// Where a fault or a race leaves two possibilities, it allows both.
type flowOracle struct {
	flowHistory
	err error // the first violation

	// A restore leaves these alone.
	tokens map[flowStep]string
	owners map[string]flowStep // by token
	lostAt map[*flowJob]int    // the last restore of a backup that may have lacked the job

	isMoved, hasDedupWindow, keepsValues bool
}

// A flowStep without a call is a lap of the job itself.
type flowStep struct {
	job   *flowJob
	lap   int
	call  *flowCall
	drops int // how often a rewind has dropped the call
}

func newFlowOracle() *flowOracle {
	o := &flowOracle{tokens: map[flowStep]string{}, owners: map[string]flowStep{}, lostAt: map[*flowJob]int{}}
	o.events = map[*flowJob]flowEvents{}
	return o
}

func (o *flowOracle) require(isKept bool, j *flowJob, format string, args ...any) {
	if !isKept && o.err == nil {
		o.err = fmt.Errorf("%s; the history of %s at %s:%s", fmt.Sprintf(format, args...), j.name, time.Now().Format("04:05.000"),
			o.describe(j))
	}
}

// add judges an event of a handler, and records it with what follows from it.
func (o *flowOracle) add(j *flowJob, e flowEvent) {
	var sent, stored []*flowJob
	switch e.what {
	case jobStarts:
		o.checkStart(j)
		o.checkTree(j)
		o.checkUndosAtStart(j)
		o.checkLap(j, e)
		o.checkStartByMessage(j)
		o.checkToken(flowStep{job: j, lap: e.lap}, e.text)
		o.recordOnce(j, jobStored)
	case callBegins:
		sent = slices.Concat(e.call.children, e.call.undos)
	case callWaits:
		stored = e.call.newChildren()
	case stepRuns:
		o.checkRun(j, e.call)
		o.checkToken(flowStep{j, e.lap, e.call, len(o.events[j].of(callDropped, e.call))}, e.text)
	case stepCut:
		o.checkCut(j, e)
	case callReturns:
		o.checkOutcome(j, e.call, e.outcome)
		stored = e.call.newChildren()
	case continueBegins:
		next, _ := o.interpret(j, e.lap)
		o.require(len(next) == 1 && next[0].verb == verbContinue, j, "branch: the job continues before the end of its lap")
	case finishBegins:
		next, result := o.interpret(j, e.lap)
		o.require(len(next) == 0 && result == e.text, j, "branch: the result is %q, and not %q", e.text, result)
		sent = append(sent, j.nextRound)
	case finishReturns:
		stored = append(stored, j.nextRound)
	}
	o.record(j, e)
	for _, other := range sent {
		o.recordOnce(other, jobSent)
	}
	for _, other := range stored {
		o.recordOnce(other, jobStored)
	}
}

// newChildren returns those that cannot be duplicates.
func (c *flowCall) newChildren() []*flowJob {
	return slices.DeleteFunc(slices.Clone(c.children), func(child *flowJob) bool { return child.mayNotCome })
}

// interpret replays a lap with the outcomes that its handler has seen. It returns the first call that has no outcome or a fatal
// outcome, and the result up to that call. In a group, each branch may have such a call.
func (o *flowOracle) interpret(j *flowJob, lap int) (next []*flowCall, result string) {
	result = j.arguments(lap)
	for c := j.laps[lap]; c != nil; {
		seen := o.events[j].of(callReturns, c).last()
		outcome, isOver := seen.outcome, seen.at > 0
		next = []*flowCall{c}
		if c.verb == verbGroup {
			next, outcome, isOver = o.interpretGroup(j, c)
		}
		switch {
		case c.verb == verbGiveUp:
			c = c.then
			continue
		case !isOver:
			return next, result
		}
		result += fmt.Sprintf(" %s=%v", c.name, outcome)
		switch {
		case outcome.failure == nil:
			c = c.then
		case c.isFatal && (c.verb != verbAll || slices.Contains(outcome.values, answerDead)):
			return next, result
		default:
			c = c.otherwise
		}
	}
	return nil, result
}

// nextCalls returns those at which the job stands.
func (o *flowOracle) nextCalls(j *flowJob) []*flowCall {
	next, _ := o.interpret(j, o.lapOf(j))
	return next
}

// mayBeRevived reports whether a job may have died after a moment, and come back.
func (o *flowOracle) mayBeRevived(j *flowJob, since int) bool {
	return len(o.ordersFor(j, o.events[j].after(since).firstAt(jobDies), orderRetry, orderRetryStep, orderRewind)) > 0
}

// mayBeRenewed reports whether a step that has failed may have got new attempts. Once the handler has gone on, only RetryStep
// gives it any. In its own group, a later call may be a replay, or may race with the failure.
func (o *flowOracle) mayBeRenewed(j *flowJob, c *flowCall) bool {
	returns := o.events[j].of(callReturns, c)
	seen := returns.last()
	if seen.outcome.failure == nil {
		return false
	}
	if o.mayBeRetriedAlone(j, c, seen.at) {
		return true
	}
	for _, e := range o.events[j].of(callBegins, nil) {
		isLater := slices.ContainsFunc(returns, func(r flowEvent) bool { return r.attempt == e.attempt && r.at < e.at })
		if isLater && !e.call.isBeside(c) {
			return false
		}
	}
	return o.mayBeRevived(j, seen.at)
}

// mayBeDisplaced reports whether a later job has taken the id of a dead one, which RunNow then finishes.
func (o *flowOracle) mayBeDisplaced(j *flowJob) bool {
	isRival := func(later *flowJob) bool { return later.firstRound != j.firstRound }
	return o.events[j].has(jobDies) && slices.ContainsFunc(o.successors(j), isRival)
}

func (o *flowOracle) checkStart(j *flowJob) {
	events := o.events[j]
	o.require(events.has(jobSent), j, "start: the job has not been sent")
	o.require(!events.has(jobDuplicate), j, "start: a duplicate runs")
	o.require(!events.has(finishReturns), j, "start: a finished job runs")
	if death := events.of(jobDies, nil).last(); death.at > 0 && !events.after(death.at).has(jobStarts) {
		mayBeUnsaved := o.isCutShort(j, death) || o.hasFault(death.at, notYet)
		o.require(mayBeUnsaved || o.mayBeRevived(j, death.at-1), j, "start: a dead job runs")
	}

	// Only a cancel frees an id for a new job while the handler runs on.
	isCancel := func(stop *flowOrder) bool { return stop.verb != orderReplace || stop.id != j.id }
	for _, other := range o.line(j) {
		holdsID := other != j && o.isRunning(other) && !o.events[other].has(finishBegins) && !slices.ContainsFunc(o.stopsOf(other), isCancel)
		o.require(!holdsID, j, "succession: the job starts beside the handler that it replaces")
	}

	// An order also stops the later rounds of the jobs that it finds.
	storedAt := o.events[j.firstRound].firstAt(jobStored)
	for _, order := range o.ordersFor(j, storedAt, orderCancel, orderCancelTree, orderReplace, orderRetry) {
		// A handler that has been called just before the order returns may report its start just after.
		if !order.isDone || order.maySpare(j) || order.from < storedAt || !time.Now().After(order.end) {
			continue
		}
		o.require(order.verb == orderRetry, j, "succession: the job starts after %s has returned", order.verb)
		if slices.Contains(order.dead, j) {
			o.require(!o.hasLaterSuccess(j, order.from), j, "succession: the job has come back after a later job of its id has succeeded")
			isLast := !slices.ContainsFunc(o.successors(j), func(later *flowJob) bool {
				// Across partitions, the times of their deaths order the jobs of an id.
				hasDiedLater := o.events[later].of(jobDies, nil).last().time.After(events.before(order.from).of(jobDies, nil).last().time)
				return slices.Contains(order.dead, later) && hasDiedLater && !slices.Contains(o.successors(later), j)
			})
			o.require(isLast, j, "succession: the job has come back, and is not the last dead one of its id")
		}
	}
}

// hasLaterSuccess reports whether another job of the id has been sent after a job's last death, and has succeeded before a moment, and
// no repair has named the job since.
func (o *flowOracle) hasLaterSuccess(j *flowJob, before int) bool {
	death := o.events[j].of(jobDies, nil).last().at
	return len(o.ordersFor(j, death, orderRetryStep, orderRewind)) == 0 && slices.ContainsFunc(o.line(j), func(later *flowJob) bool {
		return o.events[later].firstAt(jobSent) > death && o.events[later].firstAt(finishReturns) < before && !o.hasFault(death, before)
	})
}

func (o *flowOracle) checkToken(step flowStep, token string) {
	if earlier, ok := o.tokens[step]; ok {
		o.require(token == earlier, step.job, "token: %s has changed to %s", earlier, token)
	}
	if owner, ok := o.owners[token]; ok {
		o.require(owner == step, step.job, "token: %s is also that of %s", token, owner.job.name)
	}
	o.tokens[step] = token
	o.owners[token] = step
}

// restore forgets all after a backup. A child or a round that the backup may lack is made again, with the tokens that it had.
func (o *flowOracle) restore(backupAt int) {
	jobs := slices.Clone(o.jobs)
	o.forgetAfter(backupAt)
	for _, j := range jobs {
		if !o.events[j].has(jobStored) {
			o.lostAt[j] = o.tick()
		}
	}
}

// runsOf returns the calls of a step's function that have led to no outcome yet.
func (o *flowOracle) runsOf(j *flowJob, c *flowCall) flowEvents {
	return o.events[j].after(o.events[j].of(callReturns, c).last().at).of(stepRuns, c)
}

// checkRun judges an effect.
func (o *flowOracle) checkRun(j *flowJob, c *flowCall) {
	next, _ := o.interpret(j, c.lap)
	if o.events[j].of(callReturns, c).last().at > 0 {
		o.require(o.mayBeRenewed(j, c), j, "branch: %s runs again, though the handler has acted on its outcome", c.name)
	} else {
		o.require(slices.Contains(next, c), j, "branch: %s runs, and is not the next call", c.name)
	}

	used := 0
	for _, run := range o.runsOf(j, c) {
		// A call that has been cut short counts only if it was the last one.
		isCutShort := o.isRunCutShort(j, run)
		if !isCutShort || used == c.maxAttempts-1 {
			used++
		}
		if isCutShort {
			continue
		}
		o.require(run.reply != replyDone && run.reply != replyRefused, j, "repeat: %s was %s, and runs again", c.name, run.reply)
		delay := stepBackoff
		if run.reply == replyBusy {
			delay = stepRetryAfter
		}
		isHurried := len(o.ordersFor(j, run.at, orderRetry, orderRetryStep, orderRewind)) > 0
		o.require(isHurried || time.Since(run.time) >= c.duration+delay, j, "repeat: %s runs before its delay is over", c.name)
	}
	o.require(used < c.maxAttempts, j, "repeat: %s has used its %d attempts, and runs again", c.name, c.maxAttempts)
}

// checkOutcome judges what a call returns: in a replay by what it has returned before, and otherwise by its own rules.
func (o *flowOracle) checkOutcome(j *flowJob, c *flowCall, outcome flowOutcome) {
	seen := o.events[j].of(callReturns, c).last()
	isSame := slices.Equal(outcome.values, seen.outcome.values)
	switch {
	case c.verb == verbAll:
		o.checkChildren(j, c, outcome, seen)
	case isSame && len(o.runsOf(j, c)) == 0:
	case seen.at > 0 && !(c.verb == verbTry && o.mayBeRenewed(j, c)):
		o.require(false, j, "branch: %s returns %v, and has returned %v before", c.name, outcome, seen.outcome)
	case c.verb == verbTry:
		o.checkStep(j, c, outcome, seen)
	case c.verb == verbSleep:
		o.require(time.Since(o.events[j].of(callBegins, c).first().time) >= c.duration, j, "wait: %s ends early", c.name)
	case c.verb == verbAwait:
		o.checkSignal(j, c, outcome)
	case c.verb == verbReceive:
		o.checkMessage(j, c, outcome)
	}
}

func (o *flowOracle) checkStep(j *flowJob, c *flowCall, outcome flowOutcome, seen flowEvent) {
	runs := o.runsOf(j, c)
	failure, hasFailed := errors.AsType[*job.StepError](outcome.failure)
	if !hasFailed {
		isSource := func(run flowEvent) bool {
			return run.reply == replyDone && stepValue(run.attempt, c) == outcome.values[0]
		}
		o.require(slices.ContainsFunc(runs, isSource), j, "step: no call of %s has given %v", c.name, outcome)
		return
	}

	// A fault can come between the counting of the last attempt and its call.
	began := o.events[j].after(seen.at).of(callBegins, c).first()
	hasFault := o.isCutShort(j, began) || o.hasFault(began.at, notYet)
	isRefused := slices.ContainsFunc(runs, func(run flowEvent) bool { return run.reply == replyRefused })
	isUsedUp := len(runs) >= c.maxAttempts || hasFault && len(runs) == c.maxAttempts-1
	o.require(isRefused || isUsedUp || o.events[j].hasSiblingFailed(c), j, "step: %s has failed with attempts left", c.name)
	for _, run := range o.events[j].of(stepRuns, c) {
		o.require(run.reply != replyDone || o.isRunCutShort(j, run), j, "step: %s has succeeded, and returns %v", c.name, outcome)
		o.require(run.effect.IsZero() || failure.InDoubt, j, "doubt: %s has had its effect, and is not InDoubt", c.name)
	}
}

// earliestTimeout is for Await and Receive, whose deadline is set between the first call and the first wait.
func (o *flowOracle) earliestTimeout(j *flowJob, c *flowCall) time.Time {
	return o.events[j].of(callBegins, c).first().time.Add(max(c.duration, 0))
}

// isLate reports whether a signal or a message has missed that deadline for certain. A queue counts in milliseconds.
func (o *flowOracle) isLate(j *flowJob, c *flowCall, arrival *flowOrder) bool {
	wait := o.events[j].of(callWaits, c).first()
	return c.duration != 0 && wait.at > 0 && arrival.began.After(wait.time.Add(max(c.duration, 0)+time.Millisecond))
}

func (o *flowOracle) checkSignal(j *flowJob, c *flowCall, outcome flowOutcome) {
	events := o.events[j]
	earliest := o.earliestTimeout(j, c)
	forgotten, mayBeForgotten := o.signalsForgotten(j, c)
	for _, signal := range o.ordersFor(j, max(events.firstAt(jobSent), forgotten), orderSignal) {
		if signal.name != c.name {
			continue
		}
		if signal.value == outcome.values[0] {
			o.require(signal.refusal == nil, j, "signal: %s was refused, and counts", signal.value)
			o.require(!o.isLate(j, c, signal), j, "signal: %s has come after the deadline, and counts", signal.value)
			return
		}
		// While a job is open, no other has its id.
		isForJob := signal.isDone && max(events.firstAt(jobStored), mayBeForgotten) < signal.from && signal.to < events.firstAt(jobDies) &&
			!o.mayBeStopped(j)
		o.require(!isForJob, j, "signal: %s is missed, and Await returns %v", signal.value, outcome)
	}
	o.require(outcome.failure != nil, j, "signal: %v was not for this job", outcome)
	o.require(c.duration != 0 && !time.Now().Before(earliest), j, "wait: Await %s ends early", c.name)
}

func (o *flowOracle) checkChildren(j *flowJob, c *flowCall, outcome flowOutcome, seen flowEvent) {
	o.require(len(outcome.values) == len(c.children), j, "child: %s has %d outcomes", c.name, len(outcome.values))
	for i, answer := range outcome.values[:min(len(outcome.values), len(c.children))] {
		child := c.children[i]
		o.require(o.mayEndWith(child, answer), j, "child: %s has not ended with %q", child.name, answer)
		if answer == answerCancelled || answer == answerAborted {
			o.requireUndone(child, "its parent learns of its end")
		}
		if seen.at > 0 {
			earlier := seen.outcome.values[i]
			mayChange := earlier == answerDead && o.mayBeRevived(j, seen.at)
			o.require(answer == earlier || mayChange, j, "branch: %s was %q, and is %q", child.name, earlier, answer)
		}
	}
}

// mayEndWith reports whether an answer can be true of a job.
func (o *flowOracle) mayEndWith(j *flowJob, answer string) bool {
	events := o.events[j]
	switch answer {
	case answerDead:
		return events.has(jobDies)
	case answerAborted:
		return events.has(jobAborts) && !events.has(finishReturns)
	case answerCancelled, answerUnknown:
		isFromOutside := func(stop *flowOrder) bool { return stop.verb != orderAbort || stop.job != j }
		isStopped := answer == answerCancelled && slices.ContainsFunc(o.stopsOf(j), isFromOutside)
		isDuplicate := answer == answerUnknown && j.mayNotCome && !events.has(jobStarts)
		return !events.has(finishReturns) && (isStopped || isDuplicate || o.mayBeDisplaced(j))
	}
	return slices.ContainsFunc(events.of(finishBegins, nil), func(e flowEvent) bool { return e.text == answer })
}

// mayHoldID reports whether a job may have been open, or remembered, at some time since a moment.
func (o *flowOracle) mayHoldID(j *flowJob, since int) bool {
	return o.hasDedupWindow || o.events[j].firstAt(finishReturns) > since
}

// A flowTicket is a ticket as a user stores it.
type flowTicket struct {
	json []byte
	at   int        // in the history
	jobs []*flowJob // it names one of these; only for a duplicate can there be several
}

// enqueued judges the return of Enqueue, and returns the jobs that its ticket may name.
func (o *flowOracle) enqueued(j *flowJob, isReplacement, isDuplicate bool) (named []*flowJob) {
	sentAt := o.events[j].firstAt(jobSent)
	for _, other := range o.line(j) {
		if other.firstRound == j || !o.mayHoldID(other, sentAt) {
			continue
		}
		named = append(named, other)
		events := o.events[other]
		isOpen := events.firstAt(jobStored) < sentAt && !events.has(finishBegins) && !events.has(jobDies) && !o.mayBeStopped(other)
		o.require(!isOpen || isDuplicate, j, "duplicate: %s is open, and the job is no duplicate", other.name)
	}
	if !isDuplicate {
		o.recordOnce(j, jobStored)
		return []*flowJob{j}
	}
	o.require(!isReplacement && len(named) > 0 && !o.events[j].has(jobStarts), j, "duplicate: the job is none")
	o.recordOnce(j, jobDuplicate)
	return named
}

// checkTicket judges the answer of Result.
func (o *flowOracle) checkTicket(t flowTicket, answer string, err error) {
	if o.err != nil { // the ticket may name no job
		return
	}
	isRight := slices.ContainsFunc(t.jobs, func(j *flowJob) bool {
		if !o.events[j].has(jobSent) { // a restore has lost it
			return answer == answerUnknown
		}
		// After a move, a job without an id may have another offset.
		if answer == answerUnknown && (o.lostAt[j] > t.at || o.isMoved && j.id == "") {
			return true
		}
		// The wait for a job that is replaced goes on with its successor.
		mayBeReplaced := !o.events[j].has(finishReturns) && (o.mayBeStopped(j) || o.mayBeDisplaced(j))
		return o.mayEndWith(j, answer) ||
			mayBeReplaced && slices.ContainsFunc(o.successors(j), func(later *flowJob) bool { return o.mayEndWith(later, answer) })
	})
	o.require(isRight, t.jobs[0], "ticket: %s gives %q, %v", t.json, answer, err)
}

// mayStayDead reports whether a job is a held undo, a later job may have done its work, or it has died of a child that can no longer
// succeed. Of a dead child, a parent learns nothing but its success.
func (o *flowOracle) mayStayDead(j *flowJob) bool {
	if o.mayBeHeld(j) || slices.ContainsFunc(o.successors(j), o.mayHaveSucceeded) {
		return true
	}
	next := o.nextCalls(j)
	return len(next) == 1 && slices.ContainsFunc(next[0].children, func(child *flowJob) bool {
		isDismissed := !o.events[child].has(finishReturns) && (o.mayBeStopped(child) || o.mayBeDisplaced(child))
		return o.events[child].has(jobDies) && (isDismissed || o.mayStayDead(child))
	})
}

// checkEnd checks the final state: each job has finished unless it has a reason not to, and only jobs that may stay dead are in dead.
// Call it after a "retry all" without faults, when no job is open.
func (o *flowOracle) checkEnd(dead []*flowJob) {
	for _, j := range dead {
		o.require(o.mayStayDead(j), j, "stuck: the job is dead again, though nothing fails any more")
	}
	o.checkStartsAtEnd()
	for _, j := range o.jobs {
		events := o.events[j]
		isExcused := slices.Contains(dead, j) || o.mayBeStopped(j) || o.mayBeDisplaced(j)
		if !slices.Contains(dead, j) {
			o.requireUndone(j, "no job is open")
		}
		if events.has(jobStored) && !isExcused {
			o.require(events.has(finishBegins), j, "lost: the job has not finished")
			o.recordOnce(j.nextRound, jobStored)
		}
	}
}
