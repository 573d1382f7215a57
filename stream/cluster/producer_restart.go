package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// After a clean restart, a broker of Kafka remembers only the last batch of each producer. If the restart has swallowed the answers to a
// window of batches, the broker recognizes the repeat of the last one that it has written, and finds the earlier ones out of sequence.
// It writes a producer's batches only in order, so that last batch is a witness for those before it. Their offsets come from the log.

// witness is a batch behind the oldest one that the broker has acknowledged.
type witness struct {
	produceAnswer
	recordsBefore int64 // those of the oldest batch, and of the batches in between
}

// confirmByWitness handles a batch that an earlier attempt may have written, and whose repeat the broker has refused as out of sequence.
// It returns nil if the batch is in the log, a transient error if that cannot be told yet, and otherwise the refusal.
func (d *delivery) confirmByWitness(ctx context.Context, refusal error) error {
	if d.records != &d.batch.builder || d.isOutOfTurn || isOtherTopic(d.topic.id, d.batch.partition.topicID) {
		return refusal
	}
	w, err := d.findWitness(ctx)
	if err != nil {
		return err
	}
	if w == nil {
		return refusal
	}
	answer, isFound, err := d.findInLog(ctx, w)
	switch {
	case errors.Is(err, ErrAccessDenied):
		answer, isFound = d.inferAnswer(w)
	case isTransient(err) || errors.Is(err, kafka.ErrTimeout):
		return err
	}
	if !isFound {
		return refusal
	}
	d.produceAnswer = answer
	return nil
}

// findWitness repeats the batches that were sent behind d's, until the broker acknowledges one. It returns nil if there is none.
func (d *delivery) findWitness(ctx context.Context) (*witness, error) {
	p, pp := d.producer, d.batch.partition
	p.mu.Lock()
	behind := pp.earlyBatches()
	p.mu.Unlock()

	records := d.records.Count()
	for _, b := range behind {
		early := b.early
		if early.id != pp.id || early.sequence != sequenceAfter(pp.sequence, records) || !chans.IsClosed(early.call.done) {
			break
		}
		if early.call.err != nil {
			if err := d.repeat(ctx, early); isTransient(err) || ctx.Err() != nil {
				return nil, fmt.Errorf("%w: %v", errNotYet, err)
			}
		}
		if early.call.err == nil {
			return &witness{early.call.produceAnswer, int64(records)}, nil
		}
		records += b.builder.Count()
	}
	return nil, nil
}

// repeat sends a batch behind d's again. Only a success replaces the result of its first attempt, which may have written it.
func (d *delivery) repeat(ctx context.Context, early *earlySend) error {
	p := d.producer
	call := &produceCall{tp: early.call.tp, topic: d.topic.version(), data: early.call.data, done: make(chan struct{})}
	p.mu.Lock()
	p.submit(d.leader, call)
	p.mu.Unlock()
	err := chans.Await(ctx, call.done)

	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.withdraw(call)
		return err
	}
	if call.err == nil {
		early.call = call
	}
	return call.err
}

// findInLog reads the log between the partition's last acknowledged batch and the witness. d's batch is found if all records that were
// sent in between are there. The witness alone is no proof, since a broker that has forgotten the producer accepts any sequence.
func (d *delivery) findInLog(ctx context.Context, w *witness) (answer produceAnswer, isFound bool, _ error) {
	pp := d.batch.partition
	var own int64
	o := fetchOptions{maxBytes: partitionFetchBytes}
	err := d.producer.client.scan(ctx, pp.tp, pp.endOffset, w.offset, o, func(r *kgo.Record) bool {
		if r.ProducerID != pp.id.id || r.ProducerEpoch != pp.id.epoch {
			return true
		}
		if own++; own == 1 {
			answer = produceAnswer{offset: r.Offset, appendTime: -1}
			if r.Attrs.TimestampType() == logAppendTime {
				answer.appendTime = r.Timestamp.UnixMilli()
			}
		}
		return true
	})
	return answer, err == nil && own == w.recordsBefore, err
}

// logAppendTime is the timestamp type of a record whose timestamp the broker has set.
const logAppendTime = 1

// inferAnswer stands in for findInLog if the producer may not read the topic. The offset is known if no other producer has written in
// between. Otherwise it is -1, which will not do for a transaction, and the witness counts only if the broker has never objected to the
// batch.
func (d *delivery) inferAnswer(w *witness) (_ produceAnswer, isWritten bool) {
	end := d.batch.partition.endOffset
	others := w.offset - end - w.recordsBefore
	if others == 0 {
		return produceAnswer{offset: end, appendTime: w.appendTime}, true
	}
	_, hasObjected := errors.AsType[*kerr.Error](d.firstDoubt)
	return produceAnswer{offset: -1, appendTime: w.appendTime}, others > 0 && !hasObjected && d.batch.txn == nil
}
