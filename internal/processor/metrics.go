package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// This file implements client.Processor, for the client's metrics and for the test kit.

func (p *Processor) IsOwner() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.isOwner
}

func (p *Processor) HasEnded() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.ended != nil
}

func (p *Processor) Metrics(ctx context.Context) stream.ProcessorMetrics {
	p.mu.Lock()
	s := p.mu.status
	isLoading := p.isLoading()
	ended := p.mu.ended
	p.mu.Unlock()

	m := stream.ProcessorMetrics{
		IsOwner: s.isOwner, Owner: s.checkpoint.Owner, IsLoading: isLoading, Lag: p.lag(ctx, &s),
		Keys: s.checkpoint.Digest.Keys, Late: s.checkpoint.Late, Dead: s.checkpoint.Dead,
		Stuck: s.stuck.name, StuckSince: s.stuck.since, StuckErr: s.stuck.cause,
		StuckIn: s.stuck.record.tp, StuckOffset: s.stuck.record.offset,
		Holding: slices.Concat(s.heldInputs, s.heldLookups), Unhandled: slices.Clone(s.unhandled),
		Err: cmp.Or(ended, s.failure, s.lookupsFailure, errClockAhead(s.checkpoint.Clock, p.wall())),
	}
	if s.state == nil {
		m.LoadLeft += s.stateLeft
	}
	if s.lookups == nil {
		m.LoadLeft += s.lookupsLeft
	}
	if now := s.checkpoint.Clock.Now; now != form.None {
		m.Clock = timeOf(now)
	}
	return m
}

// isLoading reports whether Run is still loading the state or the lookups. The caller holds mu.
func (p *Processor) isLoading() bool {
	r := p.mu.run
	return r != nil && (p.mu.state == nil || r.lookups != nil && p.mu.lookups == nil)
}

// lag returns the number of offsets between the positions that views see and the ends of the inputs, or -1 if it is not known.
func (p *Processor) lag(ctx context.Context, s *status) (lag int64) {
	if s.state == nil {
		return -1
	}
	positions := map[stream.TopicPartition]int64{}
	var tps []stream.TopicPartition
	for _, topic := range s.inputs {
		for _, tp := range partitionsOf(topic.Name, topic.Partitions) {
			offset, isKnown := s.position(tp)
			if !isKnown {
				return -1
			}
			positions[tp] = offset
			tps = append(tps, tp)
		}
	}
	if len(tps) == 0 {
		return 0
	}

	ends, err := p.admin.EndOffsets(ctx, tps...)
	if err != nil {
		return -1
	}
	for tp, end := range ends {
		lag += max(end.Offset-positions[tp], 0)
	}
	return lag
}

func (p *Processor) Settle(ctx context.Context) (client.Settlement, error) {
	p.mu.Lock()
	s := p.mu.status
	isLoading := p.isLoading()
	ended := p.mu.ended
	p.mu.Unlock()

	switch {
	case ended != nil:
		return client.Settlement{}, fmt.Errorf("its Run has returned: %v", ended)
	case s.stuck.name != "":
		return client.Settlement{}, fmt.Errorf("it is stuck on %s: %v", s.stuck.name, s.stuck.cause)
	case isLoading || s.term == nil && !s.isStandby:
		return client.Settlement{}, fmt.Errorf("it is loading, or has no owner; its last error is %v", cmp.Or(s.failure, s.lookupsFailure))
	case s.term != nil:
		if err := s.term.settle(ctx); err != nil {
			return client.Settlement{}, err
		}
	}
	var settled client.Settlement
	err := p.await(ctx, func(s *status) bool {
		settled = client.Settlement{Checkpoint: s.checkpoint.Number, Fired: s.fired}
		return s.checkpoint.Number >= s.committed
	})
	if err != nil {
		err = fmt.Errorf("it has not applied its last commit: %v", err)
	}
	return settled, err
}

var errSomethingDue = errors.New("a window, a timer or a key's expiry is due")

// settle waits for the commit of all calls so far. It returns an error if something is due, or will be once the owner has seen Idle pass.
func (t *term) settle(ctx context.Context) error {
	if err := t.mu.LockWithin(ctx); err != nil {
		return err
	}
	c := t.clock
	c.watching = form.None
	_, first, err := t.dueList.next(!c.awaitsFirstRecord())
	isUnannounced := t.checkpoint.Number == 0 || len(t.inputs.moved) > 0 && !t.open.hasWork
	b := t.newestBatch()
	t.unlock()

	switch {
	case err != nil:
		return err
	case first.at <= max(c.Now, c.byWall(t.wall())):
		return errSomethingDue
	case isUnannounced && b == nil:
		return errors.New("it has not committed yet")
	}
	return t.awaitBatch(ctx, b)
}
