package verdict

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/stream"
)

// Each function here returns the cause of one problem, or "" if the events show none. A cause says first what they show, and then what
// leads to that, or what helps.

const (
	commitLastAdvice  = "Commit an offset only after the broker has acknowledged the output of all records before it."
	sendOffsetsAdvice = "Send the offsets inside the transaction (sendOffsetsToTransaction), and turn off automatic commits."
)

func (q *inquiry) whyLost(record stream.Record) string {
	attempts := slices.DeleteFunc(q.attempts(record), q.lasts) // one that has lasted was for an equal record
	if len(attempts) == 0 {
		return q.whyNeverSent()
	}
	sent := attempts[len(attempts)-1]
	q.name(sent)
	if sent.Request.IsUnacknowledged {
		return "The producer uses acks=0, so it has never learnt that the broker has not stored this record. " +
			"Set acks=all; in kafka-go that is RequiredAcks: kafka.RequireAll."
	}
	if end := q.txnCommitOf(sent); end != nil {
		q.name(end)
		return fmt.Sprintf("%s, but the service committed a transaction without it. Check the result of each write, and abort if one has "+
			"failed.", describeFailure(sent))
	}
	hasRestarted := q.next(sent, func(e *Event) bool { return e.Instance > sent.Instance }) != nil
	if !q.clean.Commits && sent.Outcome == Refused && !hasRestarted {
		return fmt.Sprintf("%s, and the service has neither sent it again nor exited. So it ignores the error. Check the result of each "+
			"write. If the service gives up such records on purpose, use %s.",
			describeFailure(sent), q.rules.Spell(SettingWithout, q.Fault.InSeries()))
	}
	if !q.clean.Commits {
		return "The service has not sent the record again, although it is not stored. It commits no offsets, so it may keep its position " +
			"outside of Kafka, and move that position too early. " + q.outboxAdvice()
	}
	commit := q.earlyCommit(q.writing(), sent)
	if commit == nil {
		return ""
	}
	for _, later := range q.commits() { // the first early commit may have been for other records
		if commit.Index < later.Index && later.Index < sent.Index {
			commit = later
		}
	}
	return q.whyPassedOver(sent, commit)
}

// describeFailure begins a sentence about a Produce request that has had no effect.
func describeFailure(sent *Event) string {
	if sent.Outcome == Refused {
		return fmt.Sprintf("The broker refused the Produce request with this record (%v)", sent.Code)
	}
	return "The Produce request with this record had no response"
}

// whyPassedOver is for a record that was sent in vain, and whose input a commit has passed.
func (q *inquiry) whyPassedOver(sent, commit *Event) string {
	q.name(commit)
	offsets := DescribeOffsets(commit.Request.Offsets)
	isLater := commit.Index > sent.Index
	switch {
	case isLater && commit.Instance != sent.Instance:
		return q.whySkipped(sent, commit)
	case sent.isInTxn() && !commit.isInTxn():
		return fmt.Sprintf("The group committed %s outside the transaction, and the transaction with this record did not commit. %s",
			offsets, sendOffsetsAdvice)
	case !isLater:
		return fmt.Sprintf("The group committed %s before the service produced this record. That happens with kafka-go's "+
			"ReadMessage, with marking a message before it is handled, and with a buffer or a pool of workers. %s %s",
			offsets, commitLastAdvice, q.outboxAdvice())
	case sent.isInTxn():
		return fmt.Sprintf("The transaction with this record did not commit, but the service read on, and committed %s. "+
			"After an abort, seek back to the committed offsets, or exit.", offsets)
	case sent.Outcome == Refused && q.divertedTo(sent) != "":
		return fmt.Sprintf("%s, and the service wrote to %q next. If it sends refused records there on purpose, use %s. Otherwise it "+
			"ignores the error: the group committed %s.",
			describeFailure(sent), q.divertedTo(sent), q.rules.Spell(SettingWithout, q.Fault.InSeries()), offsets)
	case sent.Outcome == Refused:
		return fmt.Sprintf("%s, but the group committed %s. The service ignores the error, its client commits automatically, or another "+
			"worker has committed. Check the result of each write, and do not commit past one that has failed. If the service gives up "+
			"such records on purpose, use %s.", describeFailure(sent), offsets, q.rules.Spell(SettingWithout, q.Fault.InSeries()))
	}
	return fmt.Sprintf("The group committed %s while the Produce request for this record had no response. An automatic commit does not "+
		"wait for the producer, the commit of one worker does not wait for the others, and a flush does not report a timeout. %s",
		offsets, commitLastAdvice)
}

// divertedTo returns the topic of the next Produce after a refused one, if that is another topic, and otherwise "".
func (q *inquiry) divertedTo(refused *Event) string {
	e := q.next(refused, func(e *Event) bool {
		return e.Step == plan.Produce && e.Instance == refused.Instance && len(e.Request.Topics) > 0
	})
	if e == nil || slices.Contains(refused.Request.Topics, e.Request.Topics[0]) {
		return ""
	}
	return e.Request.Topics[0]
}

// whySkipped is for the commit of a successor that has not done the work which was open at an event.
func (q *inquiry) whySkipped(open, commit *Event) string {
	fetch := q.redeliveryBetween(open, commit)
	if fetch == nil {
		return ""
	}
	q.name(fetch)
	return fmt.Sprintf("Instance %d got the uncommitted input again, and committed %s without writing this record. The service may have "+
		"noted that input as done, or as a duplicate, before the record was stored.", commit.Instance, DescribeOffsets(commit.Request.Offsets))
}

func (q *inquiry) whyNeverSent() string {
	commit := q.earlyCommit(q.writing(), q.struck)
	if commit == nil {
		return ""
	}
	q.name(commit)
	if commit.Instance > q.struck.Instance {
		return q.whySkipped(q.struck, commit)
	}
	offsets := DescribeOffsets(commit.Request.Offsets)
	if q.clean.Steps.Has(plan.EndTxn) && !commit.isInTxn() {
		return fmt.Sprintf("The group committed %s outside the transaction, before the service had produced this record. %s",
			offsets, sendOffsetsAdvice)
	}
	return fmt.Sprintf("The group committed %s while this record was only in the service's memory: in a buffer, with a worker, or not "+
		"handled yet. %s %s", offsets, commitLastAdvice, q.outboxAdvice())
}

// outboxAdvice is for a service that may commit early because it has a durable copy of its output.
func (q *inquiry) outboxAdvice() string {
	return fmt.Sprintf("If the service has stored the record elsewhere and only sends it later, raise %s.", q.rules.Spell(SettingQuiet))
}

// whyForeign is for a record that no clean run has.
func (q *inquiry) whyForeign(record stream.Record) string {
	copies := q.copies(record)
	if len(copies) == 0 {
		return ""
	}
	sent := copies[0]
	q.name(sent)
	if commit := q.commitAheadOf(q.writing()); commit != nil && commit.Index < sent.Index && commit.Instance == q.struck.Instance {
		q.name(commit)
		return fmt.Sprintf("The group committed %s before all output for that input was stored, and the later records differ. %s",
			DescribeOffsets(commit.Request.Offsets), commitLastAdvice)
	}
	fetch := q.redeliveryBetween(q.struck, sent)
	if fetch == nil {
		return ""
	}
	q.name(fetch)
	return fmt.Sprintf("Instance %d got the uncommitted input again, and then wrote a record that no clean run has. So the output depends "+
		"on more than the input: on a state that has counted a record twice, on one that a restart loses, or on the batches. State, output "+
		"and offsets have to commit together. If the new records are right too, judge the runs with %s.",
		fetch.Instance, q.rules.Spell(SettingCheck))
}

func (q *inquiry) whyRepeated(record stream.Record) string {
	copies := q.copies(record)
	q.name(copies...)
	if len(copies) < 2 {
		return ""
	}
	first, last := copies[0], copies[len(copies)-1]
	if first.isInTxn() && last.isInTxn() {
		return q.whyCommittedTwice(first, last)
	}
	fetch := q.redeliveryBetween(first, last)
	switch {
	case fetch != nil:
		q.name(fetch)
		return "The service wrote the record, got its input again, and wrote it again. This is at-least-once delivery. " +
			"For exactly once, write the output and the offsets in one transaction."
	case slices.Contains(copies, q.struck) && q.struck != last && q.struck.Outcome != Succeeded && !q.struck.Request.IsIdempotent:
		return "The producer repeated a request whose response was lost, or was an error although the broker had stored the record. It is " +
			"not idempotent. Set enable.idempotence=true. Exactly once also needs transactions."
	}
	return ""
}

// whyCommittedTwice is for two Produce requests with the same record, whose transactions have both committed.
func (q *inquiry) whyCommittedTwice(first, last *Event) string {
	firstEnd, lastEnd := q.txnCommitOf(first), q.txnCommitOf(last)
	if firstEnd == lastEnd {
		return ""
	}
	q.name(firstEnd, lastEnd)
	isRedelivered := q.redeliveryBetween(first, last) != nil
	if q.commitsOutsideTxns() && isRedelivered {
		return "The transaction committed, but the offsets are committed outside of it, so the input was handled again. " + sendOffsetsAdvice
	}
	// The last offsets of a transaction count, since a refused request may have been repeated.
	var offsets *Event
	for _, e := range q.find(func(e *Event) bool { return e.Step == plan.TxnCommit && q.txnCommitOf(e) == firstEnd }) {
		offsets = e
	}
	isTakenOver := q.Fault.Kind.MovesPartitions() && first.Instance != last.Instance
	switch {
	case offsets != nil && offsets.Outcome == Refused:
		q.name(offsets)
		return fmt.Sprintf("The broker refused the offsets of a transaction (%v), but the service committed that transaction. "+
			"Abort it instead.", offsets.Code)
	case isTakenOver && offsets != nil && offsets.Request.MemberID == "":
		q.name(offsets)
		return "An instance kept working on a partition that it had lost. Its transaction was accepted, because its offsets came without " +
			"a member id and a generation. Pass the consumer's group metadata to sendOffsetsToTransaction, so that the broker fences it."
	case isTakenOver:
		return "Two instances have each committed a transaction with this record. The new owner of the partition read its offset while " +
			"the transaction of the old owner was open, or an instance kept records from before the rebalance. Consume with " +
			"isolation.level=read_committed, and abort when partitions are revoked."
	case firstEnd.Outcome == ResponseLost:
		return "A transaction committed without the service learning that, and the service then repeated it. After an unknown outcome, " +
			"continue from the committed offsets."
	}
	return ""
}

// whyCheckFails cannot know whether the check misses work or finds it twice. So it gives a cause only if the events leave one of the two.
func (q *inquiry) whyCheckFails() string {
	const onceAdvice = "Work that is done twice must have the effect of doing it once, as an upsert has."
	changing := q.changing()
	changes := int64(len(q.find(func(e *Event) bool { return e.Step == plan.Do && e.hasEffect() })))
	isRedelivered := len(q.redeliveries()) > 0
	hasRestarted := q.next(q.struck, func(e *Event) bool { return e.Instance > q.struck.Instance }) != nil
	hasCommitted := slices.ContainsFunc(q.commits(), func(e *Event) bool { return e.Instance == q.struck.Instance })
	switch {
	case q.Fault.Kind == plan.Zombie && isRedelivered && q.struck.hasEffect():
		return "Two instances have got the same records, and the first has finished its step after it had lost the partition. " +
			"A check for duplicates and the write have to be one atomic step, and an old write must not replace a newer one."
	case changes > changing.clean && isRedelivered:
		return fmt.Sprintf("Input was delivered again, and State.Do has made %d changes where a clean run makes %d. %s",
			changes, changing.clean, onceAdvice)
	case changes > changing.clean && q.struck.Step == plan.Do && q.struck.Outcome == ResponseLost:
		return "State.Do has failed after it had made its change, and the service has made one more. " + onceAdvice
	case changes < changing.clean:
		if commit := q.earlyCommit(changing, q.struck); commit != nil && commit.Instance == q.struck.Instance {
			q.name(commit)
			return fmt.Sprintf("The group committed %s while the change of the state was not done. Check its error, and commit an offset "+
				"only after the work for all records before it is durable.", DescribeOffsets(commit.Request.Offsets))
		}
	case hasRestarted && isRedelivered && !hasCommitted:
		return "The first instance had committed nothing, so all input was delivered again, and no commit came too early. " + onceAdvice +
			" If work is missing instead, the service has skipped a record that it had only begun before the restart."
	case hasRestarted && !isRedelivered:
		if commit := q.commitOfAllFetched(q.struck); commit != nil {
			q.name(commit)
			return fmt.Sprintf("The group committed %s before the service ended, and no input was delivered again. Commit an offset only "+
				"after the work for all records before it is durable.", DescribeOffsets(commit.Request.Offsets))
		}
	}
	return ""
}

// describeStuck says how a run has ended whose service has not finished.
func (q *inquiry) describeStuck() string {
	switch q.Ending {
	case EndExiting:
		return fmt.Sprintf("The service has exited %d times in a row without committing anything new.", MaxExits)
	case EndRestless:
		return fmt.Sprintf("The service was still at work after %v.", RunLimit*q.rules.Patience)
	case EndLooping:
		return fmt.Sprintf("The service has read the same input again and again for %v. If it gives a record up only later, raise %s.",
			q.rules.Patience, q.rules.Spell(SettingPatience))
	}
	return fmt.Sprintf("The service has done nothing for %v, and has not exited either. If it only waits that long, raise %s.",
		q.rules.Patience, q.rules.Spell(SettingPatience))
}

func (q *inquiry) whyStuck() string {
	steps := q.find(func(e *Event) bool { return e.Step != "" })
	successorReads := q.next(q.struck, func(e *Event) bool { return e.Instance > q.struck.Instance && len(e.Delivered) > 0 })
	switch {
	case q.Ending != EndIdle && len(q.redeliveries()) >= MaxExits/2:
		return "The service gets the same input again and again, and never commits it."
	case q.Ending == EndExiting && successorReads == nil:
		return "Each start after the fault has ended before it got any input. The first instance may have left something in the way, " +
			"such as a lock or half a file."
	case q.Ending == EndIdle && len(steps) > 0:
		last := steps[len(steps)-1]
		hasFailed := last.Outcome != Succeeded && last.Outcome != Sent // some requests to a dependency need no answer
		if hasFailed && q.Events[len(q.Events)-1].Instance == last.Instance {
			q.name(last)
			return "The last step of the service has failed, and it has made no other. It may have left its loop at that error. " +
				"Retry, or exit so that it is started again."
		}
	}
	return ""
}
