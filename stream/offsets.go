package stream

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// toCommit converts an offset that the application has given.
func (at OffsetMetadata) toCommit(p *broker.Partition) broker.Commit {
	return broker.Commit{
		Partition: p, Offset: at.Offset, LeaderEpoch: at.LeaderEpoch, EpochUnset: at.LeaderEpoch == 0, Metadata: at.Metadata,
	}
}

// commitsAs resolves offsets committed on behalf of g. If g is a local member, the partitions must be assigned to it.
func (e *Engine) commitsAs(g GroupMetadata, o Offsets) ([]broker.Commit, error) {
	if g.MemberID != "" {
		for _, c := range e.consumers(g.Group) {
			if c.Group().MemberID == g.MemberID {
				id, cs, err := c.commitsOf(o)
				// It may have gone back to the committed offsets since. The member of a processor's shards reads nothing, so for that one
				// it is enough that the coordinator checks the owner of the partitions.
				if err == nil && id.Generation != g.Generation && c.local.Planner == nil {
					err = fmt.Errorf("%w: %d, the member is in generation %d", kafka.ErrIllegalGeneration, g.Generation, id.Generation)
				}
				return cs, err
			}
		}
	}
	return e.resolveCommits(o)
}

// resolveCommits looks up the partition of each offset.
func (e *Engine) resolveCommits(o Offsets) ([]broker.Commit, error) {
	cs := make([]broker.Commit, 0, len(o))
	for tp, at := range o {
		p, err := e.b.Catalog.Partition(tp)
		if err != nil {
			return nil, err
		}
		cs = append(cs, at.toCommit(p))
	}
	return cs, nil
}

// lag returns the lag between offsets at and end for a reader with isolation i.
func (e *Engine) lag(p *broker.Partition, at, end int64, i Isolation) (Lag, error) {
	start, _, _, err := p.Bounds()
	if err != nil {
		return Lag{}, err
	}
	handle, err := p.Log()
	if err != nil {
		return Lag{}, err
	}
	return e.lagOf(handle.Backlog(max(at, start), end, i == ReadCommitted))
}

// groupLag returns the lag of a group whose position is at; see GroupInfo.Lag.
func (e *Engine) groupLag(p *broker.Partition, at int64) (Lag, error) {
	handle, err := p.Log()
	if err != nil {
		return Lag{}, err
	}
	return e.lagOf(handle.GroupBacklog(at))
}

// lagOf converts the results of a count. oldest is in ms.
func (e *Engine) lagOf(records, oldest int64, err error) (Lag, error) {
	if err != nil || records == 0 {
		return Lag{}, err
	}
	return Lag{Records: records, Time: max(0, kafka.Elapsed(oldest, e.b.NowMillis()))}, nil
}

// awaitBackgroundCommits waits for the running commits of a group's consumers. Otherwise they could overwrite what a transaction or an
// operator commits after the poll.
func (e *Engine) awaitBackgroundCommits(ctx context.Context, group string) error {
	for ended, of := range e.backgroundCommits.Range {
		if of != group {
			continue
		}
		if err := chans.Await(ctx, ended.(chan struct{})); err != nil {
			return err
		}
	}
	return nil
}

// settleBackgroundCommits lets a description of groups include the commits that polls have begun, unless the disk holds them up.
func (e *Engine) settleBackgroundCommits(ctx context.Context) {
	for ended := range e.backgroundCommits.Range {
		e.b.Disk().AwaitUnlessSilent(ctx, ended.(chan struct{}), 0)
	}
}
