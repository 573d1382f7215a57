package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

const (
	namePrefix     = "runnel.name." // of a named producer's transactional id
	sequenceHeader = "runnel.seq"   // as the engine writes it
)

// sequences is the state of a named producer. It writes in rounds: one transaction holds the buffered batches, or as many as the
// link carries in time, and a record in sequencesTopic for each of their partitions.
type sequences struct {
	producer *producer

	busy       chans.Mutex                              // held during a round; guards the next five fields
	last       map[stream.TopicPartition]storedSequence // nil: must be loaded
	failed     *transaction                             // of a round that may not have ended
	sequences  partitionProducer
	slowRead   *sequenceRead // see beginRead
	passedOver map[stream.TopicPartition]*client.PassedOver

	// The producer's lock guards these.
	queue      []*portion
	roundBytes int // limits a round, and new portions
	draining   bool
	gaps       map[stream.TopicPartition]*gap // partition -1: records that failed before they had one
}

// portion has the batches of records that were produced one after another. A round takes whole portions, so it never writes a record
// without the earlier records of other partitions.
type portion struct {
	batches      []*producerBatch
	bytes, limit int
}

// untriedPortionBytes limits a portion until the speed of the link is known. At 128 kbit/s it takes about half of the default
// TransactionTimeout.
const untriedPortionBytes = 512 << 10

func (p *portion) isFull() bool { return p.bytes >= p.limit }

// gap lists failed sequences, which block higher ones.
type gap struct {
	sequences []int64 // ascending; never empty
	err       error
}

func newSequences(p *producer) *sequences {
	return &sequences{
		producer: p, roundBytes: untriedPortionBytes, busy: make(chans.Mutex, 1), gaps: map[stream.TopicPartition]*gap{},
		sequences: partitionProducer{tp: partition(sequencesTopic, 0)}, passedOver: map[stream.TopicPartition]*client.PassedOver{},
	}
}

// LastSequence waits for the buffered records. It also lifts the block of failed sequences, because the caller now
// knows where to resume.
func (p *producer) LastSequence(ctx context.Context, tp stream.TopicPartition) (int64, error) {
	ctx = usercode.OrBackground(ctx)
	s := p.sequences
	if s == nil {
		return 0, fmt.Errorf("LastSequence of a producer without a name: %w", kafka.ErrUnsupported)
	}
	m, err := p.conn.lookup(ctx, tp)
	if err != nil {
		return 0, err
	}
	if err := p.awaitBatches(ctx); err != nil {
		return 0, err
	}
	if err := s.busy.LockWithin(ctx); err != nil {
		return 0, err
	}
	defer s.busy.Unlock()
	if err := s.load(ctx); err != nil {
		return 0, err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	delete(s.gaps, tp)
	delete(s.gaps, partition(tp.Topic, -1))
	return s.last[tp].in(m[tp.Topic]), nil
}

// recordFailed blocks the sequences above a failed one; p.mu is held.
func (s *sequences) recordFailed(tp stream.TopicPartition, sequence int64, err error) {
	if sequence <= 0 || kafka.IsFatal(err) {
		return
	}

	// Sending this record again is useless, so it must not block the later ones.
	if isUnwritable(err) {
		_ = s.admit(tp, sequence)
		return
	}
	if s.gaps[tp] == nil {
		s.gaps[tp] = &gap{err: kafka.Certain(err)}
	}

	g := s.gaps[tp]
	if i, found := slices.BinarySearch(g.sequences, sequence); !found {
		g.sequences = slices.Insert(g.sequences, i, sequence)
	}
}

// admit returns an error if a lower sequence has failed and has not been resent; p.mu is held. If the producer wrote past such a
// gap, the missing record would count as a duplicate forever. The lowest failed sequence is admitted, and is removed from the gap.
func (s *sequences) admit(tp stream.TopicPartition, sequence int64) error {
	for _, key := range []stream.TopicPartition{partition(tp.Topic, -1), tp} {
		switch g := s.gaps[key]; {
		case g == nil || sequence < g.sequences[0]:
		case sequence > g.sequences[0]:
			return fmt.Errorf("sequence %d failed before it: %w", g.sequences[0], g.err)
		case len(g.sequences) == 1:
			delete(s.gaps, key)
		default:
			g.sequences = g.sequences[1:]
		}
	}
	return nil
}

// enqueue adds a new batch to the last portion; p.mu is held.
func (s *sequences) enqueue(b *producerBatch) {
	if len(s.queue) == 0 || s.queue[len(s.queue)-1].isFull() {
		s.queue = append(s.queue, &portion{limit: s.roundBytes})
	}
	last := s.queue[len(s.queue)-1]
	last.batches = append(last.batches, b)
	if !s.draining {
		s.draining = true
		go s.drain()
	}
}

// grow counts bytes that were added to a batch of the last portion, and seals the portion once it is full; p.mu is held.
func (s *sequences) grow(bytes int) {
	last := s.queue[len(s.queue)-1]
	last.bytes += bytes
	if last.isFull() {
		for _, b := range last.batches {
			b.sealed = true
		}
	}
}

// requestsPerRound makes a round on a slow link take a fifth of its TransactionTimeout.
const requestsPerRound = 4

// fitRounds sizes the rounds for the link, if much is waiting. p.mu is held, and released meanwhile.
func (s *sequences) fitRounds() {
	first := s.queue[0]
	if !first.isFull() {
		return
	}
	b, waiting := first.batches[0], first.bytes
	p := s.producer
	p.mu.Unlock()
	ctx, cancel := p.deliveryContext(p.ctx, b)
	defer cancel()
	linkBytes := p.LinkBytes(ctx, b.topicPartition(), waiting)
	p.mu.Lock()
	s.roundBytes = requestsPerRound * min(linkBytes, gauge.Unlimited/requestsPerRound)
}

// takeRound removes and seals the portions of the next round, at least one; p.mu is held.
func (s *sequences) takeRound() (round []*producerBatch) {
	bytes := 0
	for len(s.queue) > 0 && (round == nil || bytes+s.queue[0].bytes <= s.roundBytes) {
		round = append(round, s.queue[0].batches...)
		bytes += s.queue[0].bytes
		s.queue = slices.Delete(s.queue, 0, 1)
	}
	for _, b := range round {
		b.sealed = true
	}
	return round
}

// drain writes rounds until no batch is left. Batches that open during a round share the next.
func (s *sequences) drain() {
	p := s.producer
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(s.queue) > 0 {
		p.linger(s.queue[0].batches[0])
		s.fitRounds()
		round := s.takeRound()
		p.mu.Unlock()
		ctx, cancel := p.deliveryContext(p.ctx, round[0])
		err := roundError(ctx, s.writeRound(ctx, round))
		cancel()
		p.mu.Lock()
		if err != nil { // the link may have slowed down
			s.roundBytes = min(s.roundBytes, untriedPortionBytes)
		}
		for _, b := range round {
			if err != nil {
				b.rollBack()
			}
			p.finish(b, err)
		}
	}
	s.draining = false
}

// roundError returns the error for all records of a failed round. The error must not say that all records are unwritable because
// one of them is. Nor may it ask the caller to abort, since the caller has no transaction.
func roundError(ctx context.Context, err error) error {
	// A batch has the same deadline, with a timer of its own that may fire first.
	if deadline, ok := ctx.Deadline(); ok && err != nil && !time.Now().Before(deadline) {
		<-ctx.Done()
	}
	full, isFull := errors.AsType[*kafka.FullError](err)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, kafka.ErrOutcomeUnknown):
		return kafka.OutcomeUnknown(roundError(ctx, kafka.Certain(err)))
	case isFull:
		return full
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case isAny(err, ErrAccessDenied):
		return fmt.Errorf("%w: %v", ErrAccessDenied, err)
	case isUnwritable(err) || kafka.NeedsAbort(err):
		return fmt.Errorf("%w: the records were rolled back: %v", kafka.ErrStorage, err)
	}
	return err
}

// writeRound writes the batches and their sequences atomically.
func (s *sequences) writeRound(ctx context.Context, round []*producerBatch) error {
	if err := s.busy.LockWithin(ctx); err != nil {
		return err
	}
	defer s.busy.Unlock()
	if err := s.load(ctx); err != nil {
		return err
	}

	var tps []stream.TopicPartition
	for _, b := range round {
		tps = append(tps, b.topicPartition())
	}
	m, err := s.producer.conn.metadata(ctx, topicsOf(tps)) // not cached: a new topic of the same name starts at 0
	if err != nil {
		return err
	}

	// Partitions of deleted topics stay out of the transaction. deduplicate fails their records.
	t := s.producer.newTransaction()
	tps = slices.DeleteFunc(tps, func(tp stream.TopicPartition) bool { return m.check(tp) != nil })
	before := s.producer.session.id
	id, err := t.addPartitions(ctx, append(tps, s.sequences.tp)...)
	if err == nil && id.id != before.id { // the id had expired, so another instance may have written unnoticed
		err = s.read(ctx)
	}
	if err == nil {
		err = s.commit(ctx, t, round, s.deduplicate(round, m))
	}
	if err != nil {
		s.last = nil
		s.failed = t
		t.inDoubt = false // the stored sequences tell the outcome, even after the id has expired
		_ = s.load(ctx)   // aborts now, so that readers need not wait; the next round tries again
	}
	return err
}

// deduplicate removes the records that must not be written from the round. It returns each partition's last sequence once the
// remaining records are written.
func (s *sequences) deduplicate(round []*producerBatch, m metadata) map[stream.TopicPartition]storedSequence {
	s.producer.mu.Lock()
	defer s.producer.mu.Unlock()
	next := map[stream.TopicPartition]storedSequence{}
	for _, b := range round {
		tp := b.topicPartition()
		topic, missing := m[tp.Topic], m.check(tp)
		stored := s.last[tp].in(topic)
		last := max(stored, next[tp].sequence)
		if s.passedOver[tp] == nil {
			s.passedOver[tp] = new(client.PassedOver)
		}
		passedOver := s.passedOver[tp]
		b.filter(func(e *entry) (bool, error) {
			_, err := unlessCanceled(e)
			if err = cmp.Or(missing, err); err == nil && e.sequence > 0 {
				err = s.admit(tp, e.sequence)
			}
			if err != nil {
				s.recordFailed(tp, e.sequence, err)
				return false, err
			}

			switch {
			case e.sequence == 0: // such a record is never a duplicate
			case e.sequence <= last:
				return false, passedOver.Check(tp, e.sequence)
			default:
				passedOver.Accept(last, e.sequence, len(topic.leaders))
				last = e.sequence
			}
			return true, nil
		})
		if last > stored {
			next[tp] = storedSequence{topic.id, last}
		}
	}
	return next
}

// commit writes a round and its sequences in t, so that neither is kept without the other.
func (s *sequences) commit(
	ctx context.Context, t *transaction, round []*producerBatch, next map[stream.TopicPartition]storedSequence,
) error {
	err := s.write(t, round, next)
	if err == nil && slices.ContainsFunc(round, func(b *producerBatch) bool { return b.refusal != nil }) {
		if err = s.discountRefused(round, next); err == nil {
			err = s.write(t, nil, next) // the later record of a key counts
		}
	}
	if err != nil {
		return err
	}
	maps.Copy(s.last, next)
	return t.coordinate(ctx, func(*txnSession) error { return untilDecided(ctx, t.commit) })
}

// discountRefused lowers next to the sequences that were written, after the broker has refused single records. It fails the round
// if a record was dropped as a duplicate of a record that may have been refused.
func (s *sequences) discountRefused(round []*producerBatch, next map[stream.TopicPartition]storedSequence) error {
	for tp, stored := range next {
		next[tp] = storedSequence{stored.topicID, s.last[tp].in(topicMetadata{id: stored.topicID})}
	}
	refusals := map[stream.TopicPartition]error{}
	for _, b := range round {
		tp := b.topicPartition()
		refusals[tp] = cmp.Or(refusals[tp], b.refusal)
		stored, advanced := next[tp]
		for i, e := range b.entries {
			if e.written {
				stored.sequence = max(stored.sequence, e.sequence)
			} else if b.dropped[i] == nil && advanced && e.sequence > stored.sequence {
				return refusals[tp]
			}
		}
		if advanced {
			next[tp] = stored
		}
	}
	return nil
}

// write sends batches and sequences in t, partitions concurrently and each in order.
func (s *sequences) write(t *transaction, round []*producerBatch, next map[stream.TopicPartition]storedSequence) error {
	stores := s.encode(s.producer.config.Name, next)
	byPartition := map[stream.TopicPartition][]*producerBatch{}
	for _, b := range slices.Concat(round, stores) {
		b.txn = t
		if b.builder.Count() > 0 {
			byPartition[b.topicPartition()] = append(byPartition[b.topicPartition()], b)
		}
	}

	var wg sync.WaitGroup
	for _, batches := range byPartition {
		wg.Go(func() {
			for _, b := range batches {
				if s.producer.sendBatch(b) != nil {
					return
				}
			}
		})
	}
	wg.Wait()
	err := t.locked(func() error { return t.failed })
	for _, b := range stores {
		err = cmp.Or(err, b.refusal)
	}
	return err
}

// untilDecided repeats a commit while the cluster does not respond.
func untilDecided(ctx context.Context, commit func(context.Context) error) error {
	for {
		if err := commit(ctx); ctx.Err() != nil || !kafka.IsRetriable(kafka.Certain(err)) {
			return err
		}
		chans.Sleep(ctx, retryInterval)
	}
}
