package stream

import (
	"math"
	"sync"
	"sync/atomic"
)

// unplacedSequences lists a named producer's records that have failed because their topic or partition was missing. They have no
// partitionProducer to keep later sequences from overtaking them once it exists.
type unplacedSequences struct {
	hasAny atomic.Bool // spares all other producers the lock
	mu     struct {
		sync.Mutex
		missed map[TopicPartition]missedSequences
	}
}

// anyPartition stands for the partition of a record for which none was chosen. Such a record holds up its whole topic.
const anyPartition = math.MinInt32

// markTopicMissing records that r is not sent, because its topic is missing or could not be created.
func (p *producer) markTopicMissing(r *Record, err error) {
	if p.manual {
		p.markUnplaced(r, r.Partition, err)
	} else {
		p.markUnplaced(r, anyPartition, err)
	}
}

// markUnplaced records that r is not sent, because partition n of its topic is missing.
func (p *producer) markUnplaced(r *Record, n int32, err error) {
	if p.named == nil || r.Sequence <= 0 {
		return
	}
	u := &p.unplaced
	u.mu.Lock()
	defer u.mu.Unlock()
	tp := TopicPartition{Topic: r.Topic, Partition: n}
	missed := u.mu.missed[tp]
	missed.record(r.Sequence, err)
	u.set(tp, missed)
}

// checkUnplaced fails r if it would overtake such a record in the partition that it has got. If r is such a record, that partition
// lists it from now on, until it is written.
func (p *producer) checkUnplaced(pp *partitionProducer, r *Record) error {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	err := p.unplaced.moveTo(&pp.mu.missed, pp.p.TopicPartition(), r.Sequence)
	if err != nil {
		p.accumulatorFor(pp)
		p.markMissed(pp, r, err)
	}
	return err
}

// moveTo moves a sequence to the list of its partition, or returns an error if a lower one is still listed here.
func (u *unplacedSequences) moveTo(ofPartition *missedSequences, tp TopicPartition, sequence int64) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, tp := range placesOf(tp) {
		missed := u.mu.missed[tp]
		if err := missed.checkOrder(sequence, 0); err != nil {
			return err
		}
		if len(missed) > 0 && missed[0].sequence == sequence {
			ofPartition.record(sequence, missed[0].err)
			u.set(tp, missed[1:])
		}
	}
	return nil
}

// forget lets all sequences into a partition again.
func (u *unplacedSequences) forget(tp TopicPartition) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, tp := range placesOf(tp) {
		u.set(tp, nil)
	}
}

// placesOf returns the keys of the records that may belong into a partition.
func placesOf(tp TopicPartition) [2]TopicPartition {
	return [2]TopicPartition{tp, {Topic: tp.Topic, Partition: anyPartition}}
}

// set replaces the list of one key. u.mu is held.
func (u *unplacedSequences) set(tp TopicPartition, missed missedSequences) {
	switch {
	case len(missed) == 0:
		delete(u.mu.missed, tp)
	case u.mu.missed == nil:
		u.mu.missed = map[TopicPartition]missedSequences{tp: missed}
	default:
		u.mu.missed[tp] = missed
	}
	u.hasAny.Store(len(u.mu.missed) > 0)
}
