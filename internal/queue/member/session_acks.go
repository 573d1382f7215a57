package member

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// RangeAck is an external member's acknowledgement of the offsets from First to Last.
type RangeAck struct {
	First, Last int64
	Renew       bool // restarts the leases, in place of a type
	Type        lease.AckType
	Reason      string // see lease.Ack
	BacksOff    bool   // a Release is followed by the queue's backoff, if it has one
}

// externalBackoff returns the backoff for jobs that external members release, which comes from the last NewQueue. A function cannot be
// stored, so the default backoff applies after a restart. A queue that only external members use has no backoff, as on Kafka.
func (s *Set) externalBackoff() *client.JobBackoff {
	if s.queue.Settings.ExternalOnly {
		return nil
	}
	return cmp.Or(s.backoff, &client.JobBackoff{})
}

// backoffsOf returns the delays of the leases that the acknowledgements release. The backoff is the application's code, so
// it runs without the lock.
func (s *Session) backoffsOf(tp kafka.TopicPartition, acks []RangeAck) map[*lease.Lease]time.Duration {
	if !slices.ContainsFunc(acks, func(ack RangeAck) bool { return ack.BacksOff }) {
		return nil
	}
	q := s.queue()
	q.Mu.Lock()
	q.Begin()
	backoff := s.member.set.externalBackoff()
	held, _ := s.leasesOf(tp, acks) // Acknowledge gets the same error
	q.Mu.Unlock()

	delays := map[*lease.Lease]time.Duration{}
	for _, h := range held {
		if h.ack.BacksOff && backoff != nil {
			delays[h.lease] = backoff.Delay(int(h.lease.Attempt))
		}
	}
	return delays
}

// acknowledged is a lease with its acknowledgement.
type acknowledged struct {
	lease *lease.Lease
	ack   *RangeAck
}

// leasesOf returns the leases of all acknowledged offsets, or kafka.ErrLeaseLost.
func (s *Session) leasesOf(tp kafka.TopicPartition, acks []RangeAck) (held []acknowledged, err error) {
	q := s.queue()
	p := q.Partition(tp)
	for i, ack := range acks {
		// The first offset without a lease ends this, however wide the range is.
		for offset := ack.First; offset <= ack.Last; offset++ {
			l := s.member.set.leases.At(p.Key(offset))
			if !s.member.holder.Holds(l) {
				return nil, fmt.Errorf("%w: the member does not hold offset %d of %s", kafka.ErrLeaseLost, offset, tp)
			}
			held = append(held, acknowledged{l, &acks[i]})
		}
	}
	return held, nil
}

// Acknowledge applies all acknowledgements or none. They are in ascending order and do not overlap. It returns the
// commit that will store them, or nil if they only renew. Errors: kafka.ErrLeaseLost, ErrClosed.
func (s *Session) Acknowledge(tp kafka.TopicPartition, acks []RangeAck) (*ledger.Commit, error) {
	delays := s.backoffsOf(tp, acks)
	q := s.queue()
	q.Mu.Lock()
	defer q.Unlock()
	if s.member.holder.HasLeft {
		return nil, kafka.ErrClosed
	}
	q.Begin()
	held, err := s.leasesOf(tp, acks)
	if err != nil {
		return nil, err
	}

	var ended []lease.Ack
	for _, h := range held {
		// A cancelled job is renewed too. The external member cannot be told and keeps running it, so the job keeps the slot of its key.
		if h.ack.Renew {
			h.lease.Extend(q.Now.Time)
			continue
		}
		h.lease.NoteAck()
		ended = append(ended, lease.Ack{Lease: h.lease, Type: h.ack.Type, Delay: delays[h.lease], Reason: h.ack.Reason})
	}
	if len(ended) == 0 {
		return nil, nil
	}
	return s.member.set.leases.ApplyAcks(ended), nil
}
