package owner

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// This file has how the fetcher learns that a starved partition has no more records, or that it cannot tell for now.

// partitionsToCheck returns the partitions whose ends should be fetched. retried has the holding or failed partitions that are due for
// another try. If the step needs the end of a starved partition, others has all healthy partitions without a goal, since each would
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
			isNeeded = isNeeded || (step.Action == watermark.FetchEnds && p.isStarved() && isOld)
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

	at := watermark.Stamp{Round: f.inputs.merge.Round, Wall: f.host.Wall()}
	var ends stream.Offsets
	if len(retried) > 0 || !f.host.IsRemote {
		asked, ends, err = f.endsOfOnline(ctx, asked)
	} else {
		asked, ends, err = f.endsInTime(ctx, asked)
	}
	if err != nil && (ctx.Err() != nil || !fault.IsOutage(err)) {
		return err
	}

	for _, p := range asked {
		if err != nil {
			p.fail(err)
			continue
		}
		p.growth.note(sighting{ends[p.tp].Offset, f.host.Wall()})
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

// endsOfOnline returns the partitions that are not offline, and their ends. An engine would know the end of one that is offline.
func (f *fetcher) endsOfOnline(ctx context.Context, partitions []*partition) (online []*partition, ends stream.Offsets, err error) {
	online, err = f.withoutOffline(ctx, partitions)
	if err == nil && len(online) > 0 {
		ends, err = f.host.Admin.EndOffsets(ctx, namesOf(online)...)
	}
	return online, ends, err
}

// slowEnds is how long the second request for ends may take.
const slowEnds = 10 * time.Second

// endsInTime is endsOfOnline for a cluster that has been healthy. A cluster fails the whole request for one partition that is offline,
// and only after a long time. So the first request has a short limit. On a slow link, a second one leaves such partitions out.
func (f *fetcher) endsInTime(ctx context.Context, partitions []*partition) ([]*partition, stream.Offsets, error) {
	first, cancel := context.WithTimeout(ctx, poll.Patience)
	defer cancel()
	ends, err := f.host.Admin.EndOffsets(first, namesOf(partitions)...)
	if err == nil || first.Err() == nil {
		return partitions, ends, err
	}
	if cluster, ok := f.host.Admin.(internals.Cluster); !ok || !cluster.IsLinkSlow() {
		return partitions, nil, stream.ErrTimeout
	}

	second, cancel := context.WithTimeoutCause(ctx, slowEnds, stream.ErrTimeout)
	defer cancel()
	online, ends, err := f.endsOfOnline(second, partitions)
	if err != nil && second.Err() != nil {
		err = context.Cause(second)
	}
	return online, ends, err
}

// withoutOffline fails the partitions that are offline, and returns the others.
func (f *fetcher) withoutOffline(ctx context.Context, partitions []*partition) ([]*partition, error) {
	all, err := f.host.Admin.Health(ctx, namesOf(partitions)...)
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
		if p.fetched < p.goalOffset && p.isStarved() {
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

// stalledSince returns since when a partition has had a goal, and no records on their way. It is zero without a goal.
func (f *fetcher) stalledSince(p *partition) time.Time {
	if p.goalSince.IsZero() {
		return time.Time{}
	}
	if client.IsFetching(f.consumer, p.tp) {
		p.fetchingAt = time.Now()
	}
	if p.fetchingAt.After(p.goalSince) {
		return p.fetchingAt
	}
	return p.goalSince
}

// noteHolding finds the partitions that hold the clock, and names them.
func (f *fetcher) noteHolding() {
	if lost := f.host.EngineDisk.Lost(); lost > f.lostToDisk { // producers have been waiting too
		f.lostToDisk = lost
		f.term.restartIdle()
	}
	var holding []stream.TopicPartition
	for _, p := range f.inputs.partitions {
		since, reason := f.stalledSince(p), "it is behind an open transaction, or its records do not arrive"
		if p.failure != nil {
			since, reason = p.failingSince, p.failure.Error()
			f.term.restartIdle()
		}
		// While polls are full, a partition may only be waiting for its turn.
		isOverdue := !since.IsZero() && time.Since(since) >= poll.Patience && (p.merged.IsHolding || time.Since(f.fullAt) >= poll.Patience)
		p.merged.IsHolding = p.isStarved() && (p.failure != nil || isOverdue)
		if !p.merged.IsHolding {
			p.isReported = false
			continue
		}
		holding = append(holding, p.tp)
		if !p.isReported && time.Since(since) >= poll.HoldWarning {
			p.isReported = true
			f.host.Logger.Warn("a partition holds the processor's clock", "partition", p.tp, "offset", p.fetched, "reason", reason)
		}
	}
	if !slices.Equal(holding, f.holding) {
		f.holding = holding
		f.host.Monitor.SetHeldInputs(holding)
	}
}
