package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// drain sends a partition's batches until none is left.
func (p *producer) drain(pp *partitionProducer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(pp.batches) > 0 {
		b := pp.batches[0]
		if b.early == nil {
			p.linger(b)
		}
		b.sealed = true
		err := cmp.Or(p.checkNotHalted(pp.tp.Topic), pp.halted)
		p.mu.Unlock()
		if err == nil && b.early == nil {
			p.filterUnsent(b)
		}
		if err == nil {
			err = p.sendBatch(b)
		}
		p.mu.Lock()
		p.haltTopic(pp.tp.Topic, err)
		if p.halts {
			pp.halted = kafka.Certain(err)
		}
		p.finish(b, err)
	}
	pp.draining = false
}

// deliveryContext returns a context that ends at a batch's DeliveryTimeout.
func (p *producer) deliveryContext(ctx context.Context, b *producerBatch) (context.Context, func()) {
	return context.WithTimeoutCause(ctx, p.config.DeliveryTimeout-time.Since(b.opened), errDeliveryTimeout)
}

var errDeliveryTimeout = fmt.Errorf("%w: ProducerConfig.DeliveryTimeout has passed", kafka.ErrTimeout)

// sendBatch writes a sealed batch, with retries. The error is that of the records which are neither written nor refused
// alone. It matches ErrOutcomeUnknown if any attempt may have succeeded.
func (p *producer) sendBatch(b *producerBatch) error {
	if b.builder.Count() == 0 {
		return nil
	}

	// Abort ends the transaction's context, and with it the retries of its batches.
	parent := p.ctx
	if b.txn != nil {
		parent = b.txn.ctx
	}

	d := delivery{producer: p, batch: b, records: &b.builder}
	ctx, cancel := d.withTimeout(parent)
	defer cancel()
	b.sent = cmp.Or(b.sent, time.Now())
	err := d.run(ctx)
	if err == errAllCanceled {
		return nil
	}
	if err == nil {
		d.markAllWritten()
		d.advance()
		if d.isOutOfTurn {
			b.partition.id = noProducerID
		}
	} else if !d.isCanceled && (isUnwritable(err) || errors.Is(err, errTooLargeForLink)) {
		err = d.split(ctx, err)
	}
	if err == nil {
		return nil
	}

	// The broker might mistake the next batch for a retry of this one, so the next batch needs a new producer id or epoch.
	// A refusal at a bound leaves the sequence unused, and can be frequent.
	if b.txn != nil {
		err = b.txn.batchFailed(ctx, err)
	} else if (d.data != nil && !errors.Is(err, kafka.ErrFull)) || d.uncertain {
		b.partition.id = noProducerID
	}

	if d.uncertain {
		return kafka.OutcomeUnknown(err)
	}
	return err
}

// delivery is the state of one sendBatch.
type delivery struct {
	producer    *producer
	batch       *producerBatch
	records     *batch.Builder // the batch's, or a piece of them
	data        []byte         // records, encoded; nil until they have a producer id
	topic       *cachedTopic   // at the last attempt
	timeout     *time.Timer    // nil unless it starts again with each piece
	leader      int32          // at the last attempt
	staysWhole  bool           // the records are not cut to suit the link
	uncertain   bool           // an attempt may have written them
	firstDoubt  error          // of the first such attempt
	recut       bool           // that attempt was of a larger piece
	isOutOfTurn bool           // they were sent early, and the partition has since left their sequence; see resume
	// isCanceled says that the context has ended the delivery. The error may then be that of another batch of the transaction, and a
	// request may still be reading data.
	isCanceled    bool
	produceAnswer // to the last attempt

	// awaitRoom keeps here how the batch has fared at a bound.
	refusals  int
	heldSince time.Time
	isExempt  bool
}

// errAllCanceled ends the delivery of a held batch that has no record left. Each has an error of its own.
var errAllCanceled = errors.New("the contexts of all records have ended")

// markWritten gives an entry the offset of the i-th record that was sent.
func (d *delivery) markWritten(entry, i int) {
	e := &d.batch.entries[entry]
	e.written = true
	e.offset = d.offset
	if d.offset >= 0 { // see inferAnswer
		e.offset += int64(i)
	}
	if d.appendTime > 0 {
		e.timestamp = d.appendTime
	}
}

// markAllWritten is markWritten for a batch that was sent whole.
func (d *delivery) markAllWritten() {
	sent := 0
	for i := range d.batch.entries {
		if _, dropped := d.batch.dropped[i]; !dropped {
			d.markWritten(i, sent)
			sent++
		}
	}
}

// advance counts the records that the broker has written, and moves the partition's sequence past them.
func (d *delivery) advance() {
	b, n := d.batch, d.records.Count()
	b.stored.records += int64(n)
	b.stored.batches++
	b.stored.bytes += int64(d.records.Len())
	b.stored.compressedBytes += int64(len(d.data))
	b.partition.topicID = d.topic.id
	b.partition.sequence = sequenceAfter(b.partition.sequence, n)
	b.partition.acknowledgedAt = time.Now()
	if d.offset >= 0 {
		b.partition.endOffset = d.offset + int64(n)
	}
	d.noteProgress()
	if b.txn != nil {
		b.txn.noteWritten(b.topicPartition(), d.offset)
	}

	// The broker has accepted this sequence now. So an earlier attempt that had the same sequence and other records was not
	// written, and never will be.
	d.uncertain = false
}

// mayMeetOldLimit reports whether the batch fits a size limit that this client has just set, and that the broker may not apply yet.
func (d *delivery) mayMeetOldLimit() bool {
	fits := d.topic != nil && d.data != nil && len(d.data) <= d.topic.maxBytes && d.topic.maxBytes < math.MaxInt32
	return fits && d.producer.client.mayHaveOldSettings(d.batch.topicPartition().Topic)
}

// run makes attempts until one succeeds, an error is final, or ctx ends. A retry sends the same bytes with the same
// sequence, by which the broker recognizes a duplicate.
func (d *delivery) run(ctx context.Context) error {
	p, b := d.producer, d.batch
	var last error
	storageErrors := 0
	for ; ctx.Err() == nil || b.early != nil; b.retries++ {
		err := d.attempt(ctx)
		if d.uncertain && errors.Is(err, kerr.OutOfOrderSequenceNumber) {
			err = d.confirmByWitness(ctx, err)
		}
		pause := backoff(b.retries)
		outOfSequence := isOutOfSequence(err)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			continue
		case errors.Is(err, kafka.ErrFull):
			if err := d.awaitRoom(ctx, err); err != nil {
				p.bounds.NoteRefusal(b.topicPartition(), p.client.askerAt(d.leader, b.topicPartition()))
				return err
			}
			if d.records.Count() == 0 {
				return errAllCanceled
			}
			pause = 0
		case errors.Is(err, kerr.KafkaStorageError): // the only error that ProducerConfig.Retries is about
			storageErrors++
			pause = client.RetryBackoff.After(storageErrors)
			if p.config.Retries >= 0 && storageErrors > p.config.Retries {
				return err
			}
		case outOfSequence && d.recut: // the larger piece may have taken the sequence, so a new id could repeat it
			return err
		case outOfSequence && b.txn == nil && (!d.uncertain || b.partition.sequence == 0): // the broker has forgotten the producer
			d.dropID()
		case outOfSequence && b.txn != nil && b.partition.sequence > 0 && d.topicIsNew(ctx):
			// In a topic that was deleted and created again, the sequences start over.
			b.partition.sequence = 0
			d.data = nil
			d.uncertain = false
		case errors.Is(err, kafka.ErrRecordTooLarge) && d.mayMeetOldLimit():
		case !isTransient(err) && !isAny(err, kafka.ErrTimeout, kerr.UnknownTopicOrPartition):
			return err
		}
		last = err
		if p.forwarding != nil {
			p.forwarding.onRetry(err)
		}
		chans.Sleep(ctx, pause)
	}
	d.isCanceled = true
	return d.canceledError(context.Cause(ctx), last)
}

// errAbortedFirst marks a batch that Abort has ended within usualAckTime, and before any attempt had failed. That is no fault, so it is
// not logged.
var errAbortedFirst = errors.New("the batch was not yet acknowledged")

// usualAckTime is how long a batch may wait for its acknowledgement before an Abort reports the broker as silent.
const usualAckTime = time.Second

// canceledError returns the error of a delivery whose context has ended. last is that of its last failed attempt, or nil.
func (d *delivery) canceledError(cause, last error) error {
	tp := d.batch.topicPartition()
	isHealthy := last == nil && time.Since(d.batch.sent) < usualAckTime
	switch {
	case isHealthy && cause == kafka.ErrTxnAborted: // The cause of a transaction that has failed wraps the failure.
		return fmt.Errorf("%w: %s: %w", cause, tp, errAbortedFirst)
	case errors.Is(last, kafka.ErrFull):
		return fmt.Errorf("%w: %w", cause, last)
	}
	return fmt.Errorf("%w: %s: %v", cause, tp, cmp.Or(last, errNoResponse))
}

// dropID makes the next attempt use a new producer id. No earlier attempt may be in the topic.
func (d *delivery) dropID() {
	d.batch.partition.id = noProducerID
	d.data = nil
	d.uncertain = false
}

var errTopicReplaced = errors.New("the topic was created again while the batch was on its way")

// topicIsNew reports whether the topic was created again since the partition's last batch.
func (d *delivery) topicIsNew(ctx context.Context) bool {
	p, b := d.producer, d.batch
	topic, err := p.client.loadTopic(ctx, b.topicPartition().Topic)
	return err == nil && topic.id != b.partition.topicID
}

// attempt sends the batch to its partition's leader once. A retry first reloads the topic, since the leader may have
// moved.
func (d *delivery) attempt(ctx context.Context) error {
	p, b := d.producer, d.batch
	if b.early != nil {
		return d.resume(ctx)
	}
	tp := b.topicPartition()
	t, err := p.client.topicAfter(ctx, tp.Topic, d.topic)
	if err != nil {
		return err
	}

	d.topic = t
	if b.txn == nil {
		if isOtherTopic(t.id, b.partition.topicID) {
			if d.uncertain { // the attempt may have reached the new topic, where a new id would write the batch again
				return fmt.Errorf("%s: %w", tp, errTopicReplaced)
			}
			d.dropID()
		}
		b.partition.topicID = cmp.Or(t.id, b.partition.topicID)
	}
	if !d.uncertain && p.forwarding.isRepartitioned(tp.Topic, len(t.leaders)) {
		return errRepartitioned
	}
	m := metadata{tp.Topic: t.topicMetadata}
	if err := m.check(tp); err != nil {
		return err
	}
	if m.leader(tp) < 0 {
		return codeError(kerr.LeaderNotAvailable.Code, tp, nil)
	}

	if d.data == nil {
		if err := d.encode(ctx); err != nil {
			return err
		}
	}

	call := &produceCall{
		tp: tp, topic: t.version(), data: d.data, canBeCut: d.records.Count() > 1 && !d.staysWhole, isExempt: d.isExempt,
		done: make(chan struct{}),
	}
	d.leader = m.leader(tp)
	p.mu.Lock()
	p.submit(d.leader, call)
	p.mu.Unlock()
	return d.await(ctx, call)
}

// await waits for the result of the batch's call.
func (d *delivery) await(ctx context.Context, call *produceCall) error {
	p := d.producer
	d.fillWindow(ctx, call)
	sent := true
	err := chans.Await(ctx, call.done)
	if err == nil {
		err = call.err
		d.produceAnswer = call.produceAnswer
	} else {
		p.mu.Lock()
		sent = !p.withdraw(call)
		p.mu.Unlock()
	}
	if err == nil {
		return nil
	}

	// Once a request has left, only a definite refusal shows that the batch is not in the log.
	if sent && !isRefusal(err) {
		d.uncertain = true
		d.firstDoubt = cmp.Or(d.firstDoubt, err)
	}
	return d.emptyWindow(ctx, err)
}

// isRefusal reports whether err proves that a batch is not in the log. NOT_LEADER_OR_FOLLOWER does not prove it: a leader also
// returns that code if it is replaced after the append.
func isRefusal(err error) bool {
	return isUnwritable(err) || isStaleProducer(err) || isAny(err, errConnect, ErrAccessDenied, kafka.ErrUnknownTopic,
		kafka.ErrInvalidTopic, kafka.ErrCorrupt, kafka.ErrTxnAborted, kafka.ErrDiskFull, kafka.ErrFull, kerr.NotEnoughReplicas,
		kerr.OutOfOrderSequenceNumber, kerr.ConcurrentTransactions, errTooLargeForLink, errNotSent)
}

// isOutOfSequence reports whether a broker has refused a batch because it expects another sequence from the producer.
func isOutOfSequence(err error) bool {
	return isAny(err, kerr.UnknownProducerID, kerr.OutOfOrderSequenceNumber)
}

// encode gives the batch its producer id and sequence, and compresses it.
func (d *delivery) encode(ctx context.Context) (err error) {
	p, b := d.producer, d.batch
	pp := b.partition
	id := pp.id
	if b.txn != nil {
		id, err = b.txn.addPartitions(ctx, pp.tp)
	} else if id == noProducerID {
		id, err = p.nextID(ctx, pp)
	}
	if err != nil {
		return err
	}

	// Sequences count from 0 for each producer id and epoch.
	if id != pp.id {
		pp.id = id
		pp.sequence = 0
	}
	d.data = p.compress(d.records.Seal(b.stamp(id, pp.sequence)))
	return nil
}

// stamp returns the header fields for records of the batch that begin at a sequence.
func (b *producerBatch) stamp(id producerID, sequence int32) batch.Stamp {
	stamp := batch.Stamp{LeaderEpoch: -1, ProducerID: id.id, ProducerEpoch: id.epoch, BaseSequence: sequence}
	if b.txn != nil {
		stamp.Attributes = batch.AttrTransactional
	}
	return stamp
}

// sequenceAfter returns the sequence that follows n records. Sequences wrap around to 0.
func sequenceAfter(sequence int32, n int) int32 { return (sequence + int32(n)) & math.MaxInt32 }

// compress returns b in the producer's codec, unless that is no smaller.
func (p *producer) compress(b batch.Batch) batch.Batch {
	if p.config.Compression != stream.CompressionNone {
		compressor := p.compressors.Get().(*batch.Compressor)
		defer p.compressors.Put(compressor)
		if small, err := compressor.Compress(nil, b); err == nil && len(small) < len(b) {
			return small
		}
	}
	return b
}
