package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// This file implements client.Processor, for the client's metrics and for the test kit.

func (p *Processor) IsOwner() bool { return p.host.board.read().isOwner }

func (p *Processor) HasEnded() bool { return p.host.board.read().ended != nil }

func (p *Processor) Metrics(ctx context.Context) stream.ProcessorMetrics {
	s := p.host.board.read()
	m := stream.ProcessorMetrics{
		IsOwner: s.isOwner, IsReader: p.host.config.ReadOnly, Owner: s.Checkpoint.Owner, IsLoading: s.isLoading(), Lag: p.lag(ctx, &s),
		Keys: s.Checkpoint.Digest.Keys, Late: s.Checkpoint.Late, Dead: s.Checkpoint.Dead, IsDrained: s.isDrained(),
		Stuck: s.stuck.name, StuckSince: s.stuck.since, StuckErr: s.stuck.cause,
		StuckIn: s.stuck.record.tp, StuckOffset: s.stuck.record.offset,
		Holding: slices.Concat(s.heldInputs, s.HeldLookups), Unhandled: slices.Clone(s.unhandled),
		Err: cmp.Or(s.ended, s.Failure, s.LookupsFailure, s.refused, p.host.errClockAhead(s.Checkpoint.Clock, p.host.wall())),
	}
	for _, tp := range s.awaited {
		if !slices.Contains(s.heldInputs, tp) {
			m.Holding = append(m.Holding, tp)
			m.Awaited = append(m.Awaited, tp)
		}
	}
	if !m.IsLoading && !m.IsReader {
		m.Inputs = s.inputMetrics()
	}
	if s.State == nil {
		m.LoadLeft += s.StateLeft
	}
	if s.Lookups == nil {
		m.LoadLeft += s.LookupsLeft
	}
	if now := s.Checkpoint.Clock.Now; now != form.None {
		m.Clock = form.Time(now)
	}
	return m
}

// inputMetrics says how far each input is behind the clock, as far as that is committed.
func (s *status) inputMetrics() map[string]stream.InputMetrics {
	if s.State == nil {
		return nil
	}
	all := map[string]stream.InputMetrics{}
	for _, topic := range s.inputs {
		var m stream.InputMetrics
		oldest, newest := form.Never, form.None
		for _, tp := range poll.Partitions(topic.Name, topic.Partitions) {
			stored, err := storedPosition(s.State, tp)
			if stored == nil || err != nil || stored.Newest == 0 {
				continue
			}
			newest = max(newest, stored.Newest)
			if stored.Newest < oldest {
				oldest, m.Slowest = stored.Newest, tp.Partition
			}
		}
		if newest != form.None {
			m.Newest = form.Time(newest)
			m.Behind = form.Time(max(s.Checkpoint.Clock.Now, newest)).Sub(form.Time(oldest))
		}
		all[topic.Name] = m
	}
	return all
}

// lag returns the number of offsets between the positions that views see and the ends of the inputs, or -1 if it is not known.
func (p *Processor) lag(ctx context.Context, s *status) (lag int64) {
	if s.State == nil || p.host.config.ReadOnly {
		return -1
	}
	positions := map[stream.TopicPartition]int64{}
	var tps []stream.TopicPartition
	for _, topic := range s.inputs {
		for _, tp := range poll.Partitions(topic.Name, topic.Partitions) {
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

	ends, err := p.host.admin.EndOffsets(ctx, tps...)
	if err != nil {
		return -1
	}
	for tp, end := range ends {
		lag += max(end.Offset-positions[tp], 0)
	}
	return lag
}

func (p *Processor) Settle(ctx context.Context) (client.Settlement, error) {
	s := p.host.board.read()
	switch {
	case s.ended != nil:
		return client.Settlement{}, fmt.Errorf("its Run has returned: %v", s.ended)
	case s.stuck.name != "":
		return client.Settlement{}, fmt.Errorf("it is stuck on %s: %v", s.stuck.name, s.stuck.cause)
	case s.isLoading() || (s.term == nil && !s.isStandby && !p.host.config.ReadOnly):
		return client.Settlement{}, fmt.Errorf("it is loading, or has no owner; its last error is %v", cmp.Or(s.Failure, s.LookupsFailure))
	case s.term != nil:
		if err := s.term.settle(ctx); err != nil {
			return client.Settlement{}, err
		}
	}
	var settled client.Settlement
	err := p.host.board.await(ctx, func(s *status) bool {
		settled = client.Settlement{Checkpoint: s.Checkpoint.Number, Fired: s.fired}
		return s.Checkpoint.Number >= s.Committed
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
	reach := t.inputs.merge.SettlesAt(t.host.wall())
	_, first, err := t.state.Next(!t.clock.AwaitsFirstRecord())
	isUnannounced := t.checkpoint.Number == 0 || (len(t.inputs.moved) > 0 && !t.open.hasWork)
	b := t.newestBatch()
	t.unlock()

	switch {
	case err != nil:
		return err
	case first.At <= reach:
		return errSomethingDue
	case isUnannounced && b == nil:
		return errors.New("it has not committed yet")
	}
	return t.awaitBatch(ctx, b)
}
