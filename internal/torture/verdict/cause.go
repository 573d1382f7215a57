package verdict

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/torture/plan"

	"github.com/runnelmq/runnel/stream"
)

// inquiry guesses the cause of a finding from the events of its run. A guess never decides whether a run fails.
type inquiry struct {
	*Run
	rules  *Rules
	clean  *Clean
	struck *Event   // at which the fault has come
	named  []*Event // those that the cause refers to
}

// carries reports whether an event is a Produce with this record.
func (q *inquiry) carries(e *Event, record stream.Record) bool {
	return slices.ContainsFunc(e.Request.Records, func(r stream.Record) bool { return q.areEqual(r, record) })
}

func (q *inquiry) areEqual(a, b stream.Record) bool {
	return identityOf(a, q.rules.Ignore) == identityOf(b, q.rules.Ignore)
}

// struckFirst moves a record that the fault has met to the front, since its story is the clearest.
func (q *inquiry) struckFirst(records []stream.Record) []stream.Record {
	for _, struck := range q.struck.Request.Records {
		if i := slices.IndexFunc(records, func(r stream.Record) bool { return q.areEqual(r, struck) }); i >= 0 {
			struck.Offset = records[i].Offset // the two may differ in what is ignored
			return slices.Concat([]stream.Record{struck}, records[:i], records[i+1:])
		}
	}
	return records
}

// find returns the events for which matches returns true.
func (q *inquiry) find(matches func(*Event) bool) []*Event {
	return slices.DeleteFunc(slices.Clone(q.Events), func(e *Event) bool { return !matches(e) })
}

// commitAround returns the first commit of an event's instance after the event, or else its last before it, or nil.
func (q *inquiry) commitAround(e *Event) (commit *Event, isLater bool) {
	for _, commit = range q.find(func(c *Event) bool { return c.isCommit() && c.Instance == e.Instance }) {
		if isLater = commit.Index > e.Index; isLater {
			break
		}
	}
	q.named = append(q.named, e, commit)
	return commit, isLater
}

// commitsOutsideTxns reports whether the service produces in transactions, but commits its offsets beside them. It asks the clean runs,
// since this one may have ended before its first commit.
func (q *inquiry) commitsOutsideTxns() bool {
	return q.usesTxns() && q.clean.Steps.Has(plan.Commit) && !q.clean.Steps.Has(plan.TxnCommit)
}

func (q *inquiry) usesTxns() bool {
	return len(q.find(func(e *Event) bool { return e.Step == plan.Produce && e.Request.TransactionalID != "" })) > 0
}

const (
	commitLastAdvice  = "Commit an offset only after the broker has acknowledged the output of all records before it."
	sendOffsetsAdvice = "Send the offsets inside the transaction (sendOffsetsToTransaction), and turn off automatic commits."
)

func (q *inquiry) whyLost(record stream.Record, foreign []stream.Record) string {
	if q.struck.Request.IsUnacknowledged {
		return "The producer uses acks=0, so it never learns that the broker has not stored a record, and the group commits all the same. " +
			"Set acks=all; in kafka-go that is RequiredAcks: kafka.RequireAll."
	}
	attempts := q.find(func(e *Event) bool { return q.carries(e, record) })
	if len(attempts) == 0 {
		return q.whyNeverSent(foreign)
	}
	sent := attempts[len(attempts)-1]
	if slices.Contains(attempts, q.struck) && !q.struck.hasEffect() && sent.hasEffect() { // the later one was an equal record
		sent = q.struck
	}
	commit, isLater := q.commitAround(sent)
	if commit == nil {
		return "The service has not sent the record again, although the broker never stored it. It may keep its position outside of " +
			"Kafka, and move that position too early. " + q.outboxAdvice()
	}
	offsets := DescribeOffsets(commit.Request.Offsets)
	switch {
	case q.commitsOutsideTxns():
		return fmt.Sprintf("The group committed %s outside the transaction, which then did not commit. %s", offsets, sendOffsetsAdvice)
	case sent.Request.TransactionalID != "" && (sent.hasEffect() || isLater):
		return fmt.Sprintf("The transaction with this record did not commit, but the service read on, and committed %s. "+
			"After an abort, seek back to the committed offsets, or exit.", offsets)
	case !isLater:
		return fmt.Sprintf("The group committed %s before the service produced this record. That happens with kafka-go's "+
			"ReadMessage, with marking a message before it is handled, and with a buffer or a pool of workers. %s %s",
			offsets, commitLastAdvice, q.outboxAdvice())
	case sent.Outcome == Refused && q.divertedTo(sent) != "":
		return fmt.Sprintf("The broker refused the Produce request with this record (%v), and the service wrote to %q next. If it sends "+
			"refused records there on purpose, use %s. Otherwise it ignores the error: the group committed %s.",
			sent.Code, q.divertedTo(sent), q.rules.Spell(SettingWithout, q.Fault.InSeries()), offsets)
	case sent.Outcome == Refused:
		return fmt.Sprintf("The broker refused the Produce request with this record (%v), but the group committed %s. The service ignores "+
			"the error, its client commits automatically, or another worker has committed. Check the result of each write, and do not "+
			"commit past one that has failed. If the service gives up such records on purpose, use %s.",
			sent.Code, offsets, q.rules.Spell(SettingWithout, q.Fault.InSeries()))
	}
	return fmt.Sprintf("The group committed %s while the Produce request for this record had no response. An automatic commit does not "+
		"wait for the producer, the commit of one worker does not wait for the others, and a flush does not report a timeout. %s",
		offsets, commitLastAdvice)
}

// divertedTo returns the topic of the next Produce after a refused one, if that is another topic, and otherwise "".
func (q *inquiry) divertedTo(refused *Event) string {
	for _, e := range q.Events[refused.Index+1:] {
		if e.Step != plan.Produce || e.Instance != refused.Instance || len(e.Request.Topics) == 0 {
			continue
		}
		if topic := e.Request.Topics[0]; !slices.Contains(refused.Request.Topics, topic) {
			return topic
		}
		break
	}
	return ""
}

func (q *inquiry) whyNeverSent(foreign []stream.Record) string {
	if len(foreign) > 0 {
		return fmt.Sprintf("The service wrote %s instead. Its output depends on a state in memory that a restart loses, or on how often or "+
			"in which batches it gets the input. If the new records are right too, judge the runs with %s.",
			quoteFirst(foreign), q.rules.Spell(SettingCheck))
	}
	commits := q.find(func(e *Event) bool { return e.isCommit() && e.Instance == q.struck.Instance })
	if len(commits) == 0 {
		return "The service has skipped the input of this record, although the group had not committed it. It may have noted that " +
			"input as done, or as a duplicate, before it produced the record."
	}
	commit := commits[len(commits)-1]
	q.named = append(q.named, commit)
	offsets := DescribeOffsets(commit.Request.Offsets)
	if q.commitsOutsideTxns() {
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

func (q *inquiry) whyRepeated(record stream.Record) string {
	copies := q.find(func(e *Event) bool { return q.carries(e, record) && e.hasEffect() })
	q.named = append(q.named, copies...)
	refusedOffsets := q.find(func(e *Event) bool { return e.Step == plan.TxnCommit && e.Outcome == Refused })
	anonymousOffsets := q.find(func(e *Event) bool { return e.Step == plan.TxnCommit && e.Request.MemberID == "" })
	hasLostPartition := q.Fault.Kind.MovesPartitions()
	switch {
	case q.Fault.Kind == plan.LostResponse && q.struck.Step == plan.Produce && !q.struck.Request.IsIdempotent:
		return "The producer repeated a request whose response was lost, and it is not idempotent. Set enable.idempotence=true. " +
			"Exactly once also needs transactions."
	case !q.usesTxns():
		return "The service wrote the record, but had not committed its input when the fault came, so that input was handled again. " +
			"This is at-least-once delivery. For exactly once, write the output and the offsets in one transaction."
	case q.commitsOutsideTxns():
		return "The transaction committed, but the offsets are committed outside of it, so the input was handled again. " + sendOffsetsAdvice
	case len(refusedOffsets) > 0:
		q.named = append(q.named, refusedOffsets[0])
		return fmt.Sprintf("The broker refused the offsets of a transaction (%v), but the service committed that transaction. "+
			"Abort it instead.", refusedOffsets[0].Code)
	case hasLostPartition && len(anonymousOffsets) > 0:
		return "An instance kept working on a partition that it had lost. Its transaction was accepted, because its offsets came without " +
			"a member id and a generation. Pass the consumer's group metadata to sendOffsetsToTransaction, so that the broker fences it."
	case hasLostPartition:
		return "Two transactions committed the same input. The new owner of the partition read its offset while the transaction of the " +
			"old owner was open, or an instance kept records from before the rebalance. Consume with isolation.level=read_committed, " +
			"and abort when partitions are revoked."
	}
	return "The service repeated a transaction that had committed. After an unknown outcome, continue from the committed offsets."
}

func (q *inquiry) whyCheckFails() string {
	commit, isLater := q.commitAround(q.struck)
	switch {
	case q.Fault.Kind == plan.Zombie || q.Fault.Kind == plan.Rebalance:
		return "Two instances have handled the same records, and the first has finished its step after it had lost the partition. " +
			"A check for duplicates and the write have to be one atomic step, and an old write must not replace a newer one."
	case commit != nil && isLater && q.struck.Step == plan.Do && !q.struck.hasEffect():
		return fmt.Sprintf("The group committed %s while the change of the state was not done. Check its error, and commit an offset only "+
			"after the work for all records before it is durable.", DescribeOffsets(commit.Request.Offsets))
	case commit == nil:
		return "The group had committed nothing when the fault came, so all input was delivered again. " +
			"Work that is done twice must have the effect of doing it once."
	}
	return fmt.Sprintf("Around the fault, the group committed %s. If the check misses some work, that commit came before the work was "+
		"durable. If it finds work twice, the records after that offset were delivered again, and the work is not idempotent.",
		DescribeOffsets(commit.Request.Offsets))
}

func (q *inquiry) whyStuck() string {
	switch q.Ending {
	case EndExiting:
		return fmt.Sprintf("The service has exited %d times in a row without committing anything new. The fault has left something that "+
			"it cannot start with, such as a lock or half a file.", MaxExits)
	case EndRestless:
		return fmt.Sprintf("The service was still at work after %v. It may repeat the same input for ever.", RunLimit*q.rules.Patience)
	}
	return fmt.Sprintf("The service has done nothing for %v, and has not exited either. It may have left its loop after an error. "+
		"Retry, or exit so that it is started again. If it only waits that long, raise %s.",
		q.rules.Patience, q.rules.Spell(SettingPatience))
}
