package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// Within Options.MaxRequestsInFlight, a partition sends its next batches early: while the oldest one waits for its answer.
//
// The broker accepts a producer's batches only in the order of their sequences, and recognizes a repeat of the last five. So if a batch
// fails, those behind it are refused, and can be sent again like new ones. Only a first attempt has batches behind it. After an error
// the producer collects their answers, and then retries one batch at a time, as it does without a window.
// producer_restart.go handles a broker that recognizes only the last repeat.

// maxWindow is the number of a producer's batches that a partition remembers.
const maxWindow = 5

// knownFor is how long after an acknowledgement the broker is trusted to know the producer. One that has forgotten the producer accepts
// any sequence, so a batch could overtake one that was refused.
const knownFor = time.Minute

// earlySend is the first attempt of a batch that was sent early.
type earlySend struct {
	call     *produceCall
	topic    *cachedTopic
	id       producerID
	sequence int32
}

// windowSize returns how many requests the producer may have in flight to one leader. It is 1 for the producers whose later batches
// depend on the outcome of earlier ones, and for a keeper's, whose timeouts do.
func (p *producer) windowSize() int {
	if p.sequences != nil || p.halts || p.client.isElected {
		return 1
	}
	return p.client.options.MaxRequestsInFlight
}

// fillWindow sends the batches behind d's as they become due, until its call is done or ctx has ended.
func (d *delivery) fillWindow(ctx context.Context, call *produceCall) {
	if !d.mayLead() {
		return
	}
	for ctx.Err() == nil {
		var lingered <-chan time.Time
		if left := d.sendDueBatches(); left > 0 {
			lingered = time.After(left)
		}
		select {
		case <-call.done:
			return
		case <-ctx.Done():
		case <-d.batch.partition.batchIsDue:
		case <-lingered:
		}
	}
}

// mayLead reports whether batches may follow the present attempt.
func (d *delivery) mayLead() bool {
	b, pp := d.batch, d.batch.partition
	if d.producer.window == 1 {
		return false
	}
	isFirstAttempt := b.retries == 0 && d.records == &b.builder && !d.isOutOfTurn
	isKnown := pp.sequence > 0 && time.Since(pp.acknowledgedAt) < knownFor
	return isFirstAttempt && isKnown && !pp.hasDoubts
}

// sendDueBatches sends the batches that may go early now. It returns how long the next one still lingers, or 0.
func (d *delivery) sendDueBatches() (lingers time.Duration) {
	p, pp := d.producer, d.batch.partition
	p.mu.Lock()
	defer p.mu.Unlock()
	window := min(p.window, cmp.Or(p.config.MaxInFlight, maxWindow))
	sequence := sequenceAfter(pp.sequence, d.records.Count())
	bytes := len(d.data)
	for i := 1; i < min(len(pp.batches), window); i++ {
		b := pp.batches[i]
		if b.early == nil {
			if left := p.config.Linger - time.Since(b.opened); left > 0 && !b.ready {
				return left
			}
			if !d.sendEarly(b, sequence, bytes) {
				return 0
			}
		}
		sequence = sequenceAfter(sequence, b.builder.Count())
		bytes += len(b.early.call.data)
	}
	return 0
}

// sendEarly sends b behind so many bytes of its partition, and reports whether it could. p.mu is held, and released meanwhile.
func (d *delivery) sendEarly(b *producerBatch, sequence int32, ahead int) bool {
	p, pp := d.producer, b.partition
	if b.txn != d.batch.txn || ahead+b.builder.Len() > p.client.links.to(d.leader).up.Limit() {
		return false
	}
	topic := p.client.cached(pp.tp.Topic, time.Now())
	if topic == nil || topic.version() != d.topic.version() || topic.leaders[pp.tp.Partition] != d.leader {
		return false // an ordinary attempt sorts it out
	}

	b.sealed = true
	p.mu.Unlock()
	p.filterUnsent(b)
	call := &produceCall{tp: pp.tp, topic: topic.version(), canBeCut: b.builder.Count() > 1, done: make(chan struct{})}
	if b.builder.Count() > 0 {
		call.data = p.compress(b.builder.Seal(b.stamp(pp.id, sequence)))
	}
	p.mu.Lock()
	if call.data == nil {
		return false
	}
	b.sent = time.Now()
	b.early = &earlySend{call: call, topic: topic, id: pp.id, sequence: sequence}
	p.submit(d.leader, call)
	return true
}

// earlyBatches returns the batches behind the oldest that were sent early, and have not been taken back. p.mu is held.
func (pp *partitionProducer) earlyBatches() (early []*producerBatch) {
	for _, b := range pp.batches[1:min(len(pp.batches), maxWindow)] {
		if b.early != nil {
			early = append(early, b)
		}
	}
	return early
}

// errOvertaken fails a batch that a retry would put behind later records.
var errOvertaken = errors.New("the broker has forgotten the producer, and has written later records of the partition")

// emptyWindow collects the answers to the batches behind d's, whose attempt has failed with err. Those that are certainly not written
// count as unsent again. It returns the error for the attempt.
func (d *delivery) emptyWindow(ctx context.Context, err error) error {
	p, pp := d.producer, d.batch.partition
	if p.window == 1 {
		return err
	}
	p.mu.Lock()
	early := pp.earlyBatches()
	for _, b := range early {
		p.withdraw(b.early.call)
	}
	p.mu.Unlock()

	isOvertaken := false
	pp.hasDoubts = false
	for _, b := range early {
		call := b.early.call
		isAnswered := chans.Await(ctx, call.done) == nil
		if isAnswered && isRefusal(call.err) {
			b.early = nil
			continue
		}
		pp.hasDoubts = true
		isOvertaken = isOvertaken || (isAnswered && call.err == nil && !d.uncertain)
	}
	if isOvertaken {
		return fmt.Errorf("%s: %w; this batch was refused: %v", pp.tp, errOvertaken, err)
	}
	return err
}

// resume stands for the first attempt of a batch that was sent early.
//
// The batch is out of turn if an earlier one has failed, or has lost records. It cannot be repeated with its sequence then, and another
// sequence could write it twice. So unless its answer is definite, it fails with an unknown outcome.
func (d *delivery) resume(ctx context.Context) error {
	b, pp := d.batch, d.batch.partition
	early := b.early
	b.early = nil
	d.topic = early.topic
	d.leader = early.call.leader
	d.data = early.call.data
	d.isOutOfTurn = early.id != pp.id || early.sequence != pp.sequence
	if pp.hasDoubts {
		d.producer.mu.Lock()
		pp.hasDoubts = len(pp.earlyBatches()) > 0
		d.producer.mu.Unlock()
	}

	err := d.await(ctx, early.call)
	switch {
	case err == nil || !d.isOutOfTurn || errors.Is(err, errOvertaken):
		return err
	case d.uncertain:
		return fmt.Errorf("%w: %s: an earlier batch has failed, and this one was in flight behind it: %v",
			cmp.Or(context.Cause(ctx), errUnanswered), pp.tp, err)
	}
	// It was refused, so it begins anew.
	d.isOutOfTurn = false
	d.data = nil
	return fmt.Errorf("%w: %v", errNotYet, err)
}

var errUnanswered = errors.New("no definite answer")
