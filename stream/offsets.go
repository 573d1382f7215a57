package stream

import (
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

func (at OffsetMetadata) toCommit(p *broker.Partition) broker.Commit {
	return broker.Commit{Partition: p, Offset: at.Offset, LeaderEpoch: at.LeaderEpoch, Metadata: at.Metadata}
}

// commitsAs finds the partitions of offsets that somebody commits; if that is a consumer of this engine, it has to have
// them.
func (e *Engine) commitsAs(g GroupMetadata, o Offsets) ([]broker.Commit, error) {
	if g.MemberID != "" {
		for _, c := range e.consumers(g.Group) {
			if c.Group().MemberID == g.MemberID {
				_, cs, err := c.commitsOf(o)
				return cs, err
			}
		}
	}
	return e.resolveCommits(o)
}

// resolveCommits finds the partitions of offsets.
func (e *Engine) resolveCommits(o Offsets) ([]broker.Commit, error) {
	cs := make([]broker.Commit, 0, len(o))
	for tp, at := range o {
		p, err := e.b.Partition(tp)
		if err != nil {
			return nil, err
		}
		cs = append(cs, at.toCommit(p))
	}
	return cs, nil
}

// fenced reports whether a commit was refused since the member is not, or not any more, of the group's generation, or
// has not got the partition.
func fenced(err error) bool {
	for _, e := range []error{
		kafka.ErrRebalance, kafka.ErrUnknownMember, kafka.ErrIllegalGeneration, kafka.ErrFenced, kafka.ErrNotAssigned,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// lag is what lies between a position and an end for a reader of this isolation.
func (e *Engine) lag(p *broker.Partition, at, end int64, i Isolation) (Lag, error) {
	start, _, _, err := p.Bounds()
	if err != nil {
		return Lag{}, err
	}
	handle, err := p.Log()
	if err != nil {
		return Lag{}, err
	}
	n, oldest, err := handle.Backlog(max(at, start), end, i == ReadCommitted)
	if err != nil || n == 0 {
		return Lag{}, err
	}
	return Lag{Records: n, Time: max(0, time.Duration(e.b.NowMillis()-oldest)*time.Millisecond)}, nil
}
