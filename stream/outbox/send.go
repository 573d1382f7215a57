package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

// refusals are the errors with which a client refuses a record itself, so that sending it again would not help.
var refusals = []error{
	stream.ErrRecordTooLarge, stream.ErrInvalidRecord, stream.ErrInvalidTopic, stream.ErrUnknownTopic,
	stream.ErrUnsupported,
}

// errListsLost ends a session whose cluster has lost lists while the session ran. A later list of the session would vouch for them.
var errListsLost = errors.New("topic " + listTopic + " has lost records")

// message is a pending row with its record.
type message struct {
	row
	decoded stream.Record
}

// refusedError says that a transaction was aborted because the client refused records.
type refusedError struct {
	results []stream.Result // by message
	full    error           // if a bound has refused them, and results is nil
}

func (e *refusedError) Error() string { return "the client has refused a record" }

// suspect reports whether a message may be the cause. The other records of a failed transaction can get its error too.
func (e *refusedError) suspect(i int) bool { return isAny(e.results[i].Err, refusals) }

// send produces and marks rows in their order, and stores the errors of those that cannot be produced. It stops at a full topic, with
// an error that matches stream.ErrFull.
func (s *session) send(ctx context.Context, rows []row) error {
	var failed failures
	messages := make([]message, 0, len(rows))
	for _, r := range rows {
		record, err := r.decode(s.config.Producer.MaxMessageBytes)
		if err != nil {
			failed.add(r, err)
			continue
		}
		messages = append(messages, message{row: r, decoded: record})
	}
	err := s.sendMessages(ctx, messages, &failed)
	if err != nil && !errors.Is(err, stream.ErrFull) {
		return err
	}
	return cmp.Or(s.storeFailures(ctx, failed), err)
}

// decode returns the record to produce. The row may have been written with other settings, or by hand.
func (r row) decode(maxBytes int) (stream.Record, error) {
	if r.size > maxBytes {
		return stream.Record{}, tooLarge(r.size, maxBytes)
	}
	if !identity.IsRowToken(r.token) {
		return stream.Record{}, fmt.Errorf("%w: the column token is not what Add writes", stream.ErrInvalidRecord)
	}
	record, err := decodeRecord(r.record)
	if err != nil {
		return stream.Record{}, err
	}
	record.Topic = r.topic
	record = withToken(record, r.token)
	return record, checkRecord(record, maxBytes)
}

// sendMessages tries one transaction for all messages. If records are refused, it sends each suspect alone, and the
// messages between the suspects together. Only a record that is refused alone has failed.
func (s *session) sendMessages(ctx context.Context, messages []message, failed *failures) error {
	messages = failed.takeMissingTopics(messages)
	if len(messages) == 0 {
		return nil
	}
	err := s.commitAndMark(ctx, messages)
	refused, ok := errors.AsType[*refusedError](err)
	if !ok {
		return err
	}
	if refused.full != nil {
		return refused.full
	}
	if len(messages) == 1 {
		return s.judgeRefusal(ctx, messages[0], refused.results[0].Err, failed)
	}
	for start := 0; start < len(messages); {
		end := start + 1
		for end < len(messages) && !refused.suspect(start) && !refused.suspect(end) {
			end++
		}
		if err := s.sendMessages(ctx, messages[start:end], failed); err != nil {
			return err
		}
		start = end
	}
	return nil
}

// commitAndMark produces messages and their list in one transaction, and then marks their rows.
func (s *session) commitAndMark(ctx context.Context, messages []message) error {
	l := list{Session: s.id, Number: s.held.last[s.id] + 1}
	for _, m := range messages {
		l.IDs = append(l.IDs, m.id)
		l.Tokens = append(l.Tokens, m.token)
	}
	if err := s.confirmLease(ctx, l); err != nil {
		return err
	}
	if err := s.commitMessages(ctx, messages, l); err != nil {
		if _, refused := errors.AsType[*refusedError](err); refused {
			return cmp.Or(s.withdrawList(ctx, l), err)
		}
		return err
	}
	s.held.add(l, time.Now())
	s.newest = l.position()
	s.status.Sent += int64(len(messages))
	s.highestID = max(s.highestID, slices.Max(l.IDs))
	s.usedAt = time.Now().Round(0)
	return s.mark(ctx, l, ofCommittedList)
}

// commitMessages runs the transaction, and sizes later rounds by it. Of one that succeeds, only the time of its records counts, since
// the other round trips would be no shorter with fewer rows.
func (s *session) commitMessages(ctx context.Context, messages []message, l list) error {
	records := make([]stream.Record, len(messages))
	bytes := 0
	for i, m := range messages {
		records[i] = m.decoded
		bytes += m.sentBytes()
	}
	began := time.Now()
	var took time.Duration
	err := s.transact(ctx, func(tx stream.Txn) error {
		if err := produceRecords(ctx, tx, records); err != nil {
			return err
		}
		took = time.Since(began)
		return s.produceList(ctx, tx, l)
	})
	if err != nil {
		took = time.Since(began)
	}
	s.txnSize.Ended(bytes, took, err)
	if len(messages) == 1 && bytes > s.txnSize.Limit() && errors.Is(err, stream.ErrTxnAborted) {
		return fmt.Errorf("row %d has %d bytes; on a slow link, raise Config.Producer.TransactionTimeout: %w",
			messages[0].id, messages[0].size, err)
	}
	return err
}

func produceRecords(ctx context.Context, tx stream.Txn, records []stream.Record) error {
	results, err := tx.ProduceAll(ctx, records, nil)
	if slices.ContainsFunc(results, func(r stream.Result) bool { return isAny(r.Err, refusals) }) {
		return &refusedError{results: results}
	}
	return err
}

func (s *session) produceList(ctx context.Context, tx stream.Txn, l list) error {
	if sabotage.On(sabotage.OutboxListLeftOut) {
		return nil
	}
	// The list is produced after the records, so that no row is blamed if the list fails.
	record := l.record(s.config.Name)
	record.Acks = stream.AcksWritten // whatever Config.Producer says, the receipt needs its offset
	receipt, err := tx.ProduceSync(ctx, record)
	if err != nil {
		return fmt.Errorf("produce to %s: %w", listTopic, err)
	}
	if receipt.Offset < s.nextOffset {
		return errListsLost
	}
	s.nextOffset = receipt.Offset + 1
	return nil
}

// transact commits what fill produces.
func (s *session) transact(ctx context.Context, fill func(stream.Txn) error) error {
	began := time.Now().Round(0) // the cluster's clock keeps running while this machine sleeps
	tx, err := s.producer.Begin(ctx)
	if err != nil {
		return err
	}
	if err = fill(tx); err == nil {
		err = tx.Commit(ctx)
	}
	if err == nil {
		return nil
	}
	err = s.abort(ctx, tx, err)
	// Kafka can report a timeout as a fencing. If there is a rival too, it fences the next session in turn.
	if timeout := s.config.Producer.TransactionTimeout; errors.Is(err, stream.ErrFenced) && time.Since(began) >= timeout {
		return fmt.Errorf("%w: it was open for more than %v: %v", stream.ErrTxnAborted, timeout, err)
	}
	return err
}

// abort ends a transaction after an error, because queues wait behind an open one. It returns the error to act on. The
// next session finds out whether a commit with an unknown outcome took effect.
func (s *session) abort(ctx context.Context, tx stream.Txn, cause error) error {
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	err := tx.Abort(ctx)
	s.isInDoubt = err != nil
	if errors.Is(cause, stream.ErrFull) {
		cause = &refusedError{full: cause}
	}
	if _, refused := errors.AsType[*refusedError](cause); refused && err != nil {
		return err // the producer cannot go on with the other rows
	}
	return cause
}
