package processor

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// This file has how the fetcher learns that a dry partition has no more records, or that it cannot tell for now.

// partitionsToCheck returns the partitions whose ends should be fetched. retried has the holding or failed partitions that are due for
// another try. If the step needs the end of a dry partition, others has all healthy partitions without a goal, since each would
// otherwise need a request of its own when it runs empty.
func (f *fetcher) partitionsToCheck(step watermark.Step) (retried, others []*partition) {
	isNeeded := false
	for _, p := range f.inputs.partitions {
		isOld := p.merged.Checked.Round < step.Ends.Round || p.merged.Checked.Wall < step.Ends.Wall
		switch {
		case !p.goalSince.IsZero():
			if p.merged.IsHolding && !time.Now().Before(p.retryAt) { // it may have lost records that were not synced, and then end earlier
				retried = append(retried, p)
			}
		case p.failure == nil:
			others = append(others, p)
			isNeeded = isNeeded || (step.Action == watermark.FetchEnds && p.isDry() && isOld)
		case !time.Now().Before(p.retryAt):
			retried = append(retried, p)
		}
	}
	if !isNeeded {
		others = nil
	}
	return retried, others
}

// fetchEnds fetches the end offsets of the partitions that need them, and makes each end the partition's goal.
func (f *fetcher) fetchEnds(ctx context.Context, step watermark.Step) (err error) {
	retried, others := f.partitionsToCheck(step)
	asked := append(retried, others...)
	if len(asked) == 0 {
		return nil
	}

	// An engine knows the end of a partition that is offline. A cluster fails the whole request for one, and only after a long time. So
	// there the first request has a limit, and the next leaves such partitions out.
	at := watermark.Stamp{Round: f.inputs.merge.Round, Wall: f.host.wall()}
	limited, cancel := ctx, func() {}
	if len(retried) > 0 || !f.host.isRemote {
		asked, err = f.withoutOffline(ctx, asked)
	} else {
		limited, cancel = context.WithTimeoutCause(ctx, poll.Patience, stream.ErrTimeout)
	}
	defer cancel()
	var ends stream.Offsets
	if err == nil && len(asked) > 0 {
		ends, err = f.host.admin.EndOffsets(limited, namesOf(asked)...)
	}
	if err != nil && limited.Err() != nil {
		err = context.Cause(limited)
	}
	if err != nil && (ctx.Err() != nil || !isOutage(err)) {
		return err
	}

	for _, p := range asked {
		if err != nil {
			p.fail(err)
			continue
		}
		f.inputs.noteEnd(p, ends[p.tp].Offset)
		if !p.goalSince.IsZero() {
			p.goalOffset = min(p.goalOffset, ends[p.tp].Offset)
			p.retryAt = time.Now().Add(poll.LongestCheck)
			continue
		}
		p.goal = at
		p.goalOffset = ends[p.tp].Offset
		p.goalSince = time.Now()
		if p.failure != nil && !p.isPaused {
			f.consumer.Resume(p.tp)
		}
	}
	return nil
}

// isOutage reports whether an error of a partition passes by itself or after a repair, with the same records at the same offsets.
func isOutage(err error) bool {
	return stream.IsRetriable(err) && !errors.Is(err, stream.ErrUnknownTopic) || errors.Is(err, stream.ErrCorrupt)
}

// withoutOffline fails the partitions that are offline, and returns the others.
func (f *fetcher) withoutOffline(ctx context.Context, partitions []*partition) ([]*partition, error) {
	all, err := f.host.admin.Health(ctx, namesOf(partitions)...)
	if err != nil {
		return partitions, err
	}
	var online []*partition
	for _, health := range all {
		p := f.inputs.byName[health.TopicPartition]
		if health.State == stream.PartitionFailed {
			p.fail(errors.Join(stream.ErrPartitionFailed, health.Err))
		} else {
			online = append(online, p)
		}
	}
	return online, nil
}

func (p *partition) fail(err error) {
	if p.failure == nil {
		p.failingSince = time.Now()
	}
	p.failure = err
	p.retryAt = time.Now().Add(poll.LongestCheck)
	p.goalSince = time.Time{}
}

// checkGoals reports whether a partition has reached its goal.
func (f *fetcher) checkGoals() (hasReached bool) {
	for _, p := range f.inputs.partitions {
		if p.goalSince.IsZero() {
			continue
		}
		if p.fetched < p.goalOffset && p.isDry() {
			f.updateFetched(p)
		}
		if p.fetched >= p.goalOffset {
			p.merged.Checked = p.goal
			p.goalSince = time.Time{}
			p.failure = nil
			hasReached = true
		}
	}
	return hasReached
}

func (f *fetcher) updateFetched(p *partition) {
	if position, err := f.consumer.Position(p.tp); err == nil { // a poll reports the error
		p.fetched = max(p.fetched, position)
	}
}

// noteHolding finds the partitions that hold the clock, and names them.
func (f *fetcher) noteHolding() {
	var holding []stream.TopicPartition
	for _, p := range f.inputs.partitions {
		since, reason := p.goalSince, "it is behind an open transaction, or its records do not arrive"
		if p.failure != nil {
			since, reason = p.failingSince, p.failure.Error()
			f.term.restartIdle()
		}
		// While polls are full, a partition may only be waiting for its turn.
		isOverdue := !since.IsZero() && time.Since(since) >= poll.Patience && (p.merged.IsHolding || time.Since(f.fullAt) >= poll.Patience)
		p.merged.IsHolding = p.isDry() && (p.failure != nil || isOverdue)
		if !p.merged.IsHolding {
			p.isReported = false
			continue
		}
		holding = append(holding, p.tp)
		if !p.isReported && time.Since(since) >= poll.HoldWarning {
			p.isReported = true
			f.host.logger.Warn("a partition holds the processor's clock", "partition", p.tp, "offset", p.fetched, "reason", reason)
		}
	}
	if !slices.Equal(holding, f.holding) {
		f.holding = holding
		f.host.board.publish(func(s *status) { s.heldInputs = holding })
	}
}
