package log

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// retainedBatches is how many batches are remembered for each producer, to detect duplicates.
const retainedBatches = 5

// producers is a log's producer state, by producer id. Only the writer accesses it.
type producers map[int64]*producer

type producer struct {
	id          int64
	epoch       int16
	batches     [retainedBatches]batchMetadata // oldest first; the last n are in use
	n           int
	coordinator int32 // epoch of the transaction coordinator that wrote its last marker, -1: there is none
	first       int64 // offset of its open transaction, -1: none is open
	at, time    int64 // of its last batch or marker: offset, -1 if it is not known, and timestamp
	// The offset at which ExpireProducers last saw progress, and when; zero without an append since Open.
	seen  int64
	since time.Time
}

// batchMetadata is one remembered batch.
type batchMetadata struct {
	lastSequence int32
	lastOffset   int64
	offsetDelta  int32
	timestamp    int64
}

func (q *batchMetadata) base() int64 { return q.lastOffset - int64(q.offsetDelta) }

// firstSequence returns the sequence number of the batch's first record, allowing for the wrap after 2^31-1.
func (q *batchMetadata) firstSequence() int32 {
	return (q.lastSequence - q.offsetDelta) & math.MaxInt32
}

func (p *producer) last() *batchMetadata { return &p.batches[retainedBatches-1] }

func (p *producer) remember(q batchMetadata) {
	copy(p.batches[:], p.batches[1:])
	p.batches[retainedBatches-1] = q
	p.n = min(p.n+1, retainedBatches)
}

// nextSequence returns the sequence number after seq. It wraps to 0 after 2^31-1, as Kafka does.
func nextSequence(seq int32) int32 {
	if seq == 1<<31-1 {
		return 0
	}
	return seq + 1
}

func newProducer(id int64, epoch int16) *producer {
	return &producer{id: id, epoch: epoch, coordinator: -1, first: -1, at: -1, time: kafka.NoTimestamp}
}

// checkSequence applies Kafka's rules for an append by a client. For a duplicate it returns the original batch.
func (p *producer) checkSequence(b batch.Batch) (dup *batchMetadata, err error) {
	if p == nil {
		return nil, nil // without an id, unknown, or expired: any sequence is accepted
	}
	id := p.id
	epoch, first := b.ProducerEpoch(), b.BaseSequence()
	switch {
	case epoch < p.epoch:
		return nil, fmt.Errorf("%w: producer %d has epoch %d, the batch %d", kafka.ErrFenced, id, p.epoch, epoch)
	case p.first >= 0 && !b.Transactional():
		return nil, fmt.Errorf("%w: producer %d has a transaction open, the batch is not part of it",
			kafka.ErrInvalidTxnState, id)
	case epoch > p.epoch && p.first >= 0:
		return nil, fmt.Errorf("%w: producer %d has epoch %d, its transaction of epoch %d has no marker yet",
			kafka.ErrConcurrentTxns, id, epoch, p.epoch)
	case epoch > p.epoch:
		if first != 0 {
			return nil, fmt.Errorf("%w: producer %d begins epoch %d with sequence %d",
				kafka.ErrOutOfOrderSequence, id, epoch, first)
		}
		return nil, nil
	case p.n == 0 && p.coordinator >= 0 && first != 0: // its marker has begun the epoch
		return nil, fmt.Errorf("%w: producer %d begins epoch %d with sequence %d",
			kafka.ErrOutOfOrderSequence, id, epoch, first)
	case p.n == 0:
		return nil, nil
	}
	last := b.LastSequence()
	for i := retainedBatches - p.n; i < retainedBatches; i++ {
		if q := &p.batches[i]; q.lastSequence == last && q.firstSequence() == first {
			return q, nil
		}
	}
	if want := nextSequence(p.last().lastSequence); first != want {
		return nil, fmt.Errorf("%w: producer %d sent sequence %d, %d is next", kafka.ErrOutOfOrderSequence, id, first, want)
	}
	return nil, nil
}

// skipsLostBatches reports whether the gap before b can be explained by lost batches: b's sequence or epoch is ahead of the producer's
// last batch, and that last batch lies below offset lostFrom.
func (p *producer) skipsLostBatches(b batch.Batch, lostFrom int64) bool {
	if p.n == 0 || p.last().lastOffset >= lostFrom {
		return false
	}
	distance := (b.BaseSequence() - p.last().lastSequence) & math.MaxInt32 // sequences wrap
	return b.ProducerEpoch() > p.epoch || (distance > 0 && distance < math.MaxInt32/2)
}

// update updates the state with a batch that is in the log, also during recovery, and checks no sequences. p is its
// producer, nil if unknown. It returns the producer, nil for a batch without one, and the change to its transaction.
func (ps producers) update(p *producer, b batch.Batch) (*producer, txnChange) {
	id := b.ProducerID()
	if id == kafka.NoProducer {
		return nil, txnChange{}
	}
	if p == nil {
		p = newProducer(id, b.ProducerEpoch())
		ps[id] = p
	}
	if p.epoch != b.ProducerEpoch() {
		p.epoch, p.n = b.ProducerEpoch(), 0
	}
	p.at, p.time = b.LastOffset(), b.MaxTimestamp()
	if b.BaseSequence() != kafka.NoSequence {
		p.remember(batchMetadata{b.LastSequence(), b.LastOffset(), b.LastOffsetDelta(), b.MaxTimestamp()})
	}
	if !b.Transactional() {
		return p, txnChange{}
	}
	return p, p.applyTxn(b)
}

// LastOffset returns the offset of a producer's last known record, or -1 if the producer is unknown.
func (l *Log) LastOffset(producerID int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.mu.producers[producerID]; p != nil && p.n > 0 {
		return p.last().lastOffset
	}
	return -1
}

// NextSequence returns the sequence number that the producer's next batch must have in this epoch, or 0 if the log remembers no batch
// of the epoch.
func (l *Log) NextSequence(producerID int64, epoch int16) int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.mu.producers[producerID]; p != nil && p.epoch == epoch && p.n > 0 {
		return nextSequence(p.last().lastSequence)
	}
	return 0
}

// forgottenProducers holds the ids whose state is still to be dropped. Its lock is taken after Log.mu.
type forgottenProducers struct {
	sync.Mutex
	ids []int64
}

// keptForgotten is how many forgotten producers stay, so that Producers still shows the recent writers.
const keptForgotten = 16

// ForgetProducer says that a producer id will never be used again. Its state is dropped after keptForgotten more calls, unless it has
// an open transaction. The call does not wait for a writer, which may hang in a sync. If a writer holds the lock, a later call or
// snapshot drops the state.
func (l *Log) ForgetProducer(id int64) {
	l.forgotten.Lock()
	l.forgotten.ids = append(l.forgotten.ids, id)
	l.forgotten.Unlock()
	if l.mu.TryLock() {
		defer l.mu.Unlock()
		l.dropForgotten()
	}
}

// dropForgotten drops the state of the producers passed to ForgetProducer, except the last keptForgotten and any with an open
// transaction. mu is held.
func (l *Log) dropForgotten() {
	l.forgotten.Lock()
	defer l.forgotten.Unlock()
	n := max(len(l.forgotten.ids)-keptForgotten, 0)
	for _, id := range l.forgotten.ids[:n] {
		if p := l.mu.producers[id]; p != nil && p.first < 0 {
			delete(l.mu.producers, id)
			l.mu.recent = nil
		}
	}
	l.forgotten.ids = l.forgotten.ids[n:]
}

// ProducerExpiry is how long a producer may retry its last batch (producer.id.expiration.ms).
const ProducerExpiry = 24 * time.Hour

// ExpireProducers drops the state of producers that have not appended for ProducerExpiry. now is the wall clock in ms.
// For producers without an append since Open, the last batch's timestamp counts. Before it drops any, it calls
// checkpoint, so that the caller can save what depends on that state.
func (l *Log) ExpireProducers(now int64, checkpoint func() error) error {
	old := l.expiredProducers(now)
	if len(old) == 0 {
		return nil
	}
	if err := checkpoint(); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for p, last := range old {
		if p.at == last && p.first < 0 && p != l.mu.recent {
			delete(l.mu.producers, p.id)
		}
	}
	return nil
}

// expiredProducers returns the producers that have been idle for ProducerExpiry, each with the offset of its last batch or marker.
func (l *Log) expiredProducers(now int64) map[*producer]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := map[*producer]int64{}
	for _, p := range l.mu.producers {
		if l.producerExpired(p, now) {
			old[p] = p.at
		}
	}
	return old
}

// producerExpired reports whether a producer has not appended for ProducerExpiry. mu is held.
func (l *Log) producerExpired(p *producer, now int64) bool {
	switch {
	case p.first >= 0:
		return false
	case p.at < l.mu.opened:
		return now-p.time > ProducerExpiry.Milliseconds()
	case p.since.IsZero() || p.seen != p.at:
		p.seen, p.since = p.at, time.Now()
		return false
	}
	return time.Since(p.since) > ProducerExpiry
}

// sorted returns the producers ordered by id, so that snapshots are deterministic.
func (ps producers) sorted() []*producer {
	all := make([]*producer, 0, len(ps))
	for _, p := range ps {
		all = append(all, p)
	}
	slices.SortFunc(all, func(a, b *producer) int {
		if a.id < b.id {
			return -1
		}
		return 1
	})
	return all
}
