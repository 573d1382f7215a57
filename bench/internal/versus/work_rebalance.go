package versus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/stream"
)

const changingGroupName = "changing"

// A changingGroup is a group whose members poll an empty topic, and come and go.
type changingGroup struct {
	engine  *stream.Engine
	owners  *owners
	members []stream.Consumer // the listener of each has its index plus 1 as its number
	polling sync.WaitGroup
}

// rebalance lets one member join and leave a group, again and again. It times either the joins or the leaves, each until
// every partition has an owner again.
func (t *trial) rebalance(ctx context.Context, e *stream.Engine) error {
	ctx, cancel := context.WithCancel(ctx)
	g := &changingGroup{engine: e, owners: newOwners(t.Partitions)}
	defer g.polling.Wait()
	defer cancel()
	_, err := g.change(ctx, t.Clients-1, func(ctx context.Context) (err error) {
		for err == nil && len(g.members) < t.Clients-1 {
			err = g.join(ctx)
		}
		return err
	})
	if err != nil {
		return err
	}
	var took []time.Duration
	var total time.Duration
	for c := newClock(t.Time); len(took) == 0 || !c.over.Load(); {
		timed, err := g.change(ctx, t.Clients, g.join)
		if err != nil {
			return err
		}
		leaving, err := g.change(ctx, t.Clients-1, g.leave)
		if err != nil {
			return err
		}
		if t.Kind == catalog.Leave {
			timed = leaving
		}
		took = append(took, timed)
		total += timed
	}
	t.sample.SetRate(len(took), total)
	t.sample.SetLatencies(took)
	t.sample[harness.Verified] = float64(len(took))
	return nil
}

// change returns the time from the start of act until that many members share the partitions evenly.
func (g *changingGroup) change(ctx context.Context, members int, act func(context.Context) error) (time.Duration, error) {
	settled := g.owners.expect(members)
	begin := time.Now()
	if err := act(ctx); err != nil {
		return 0, err
	}
	select {
	case result := <-settled:
		if result.err != nil {
			return 0, result.err
		}
		return result.at.Sub(begin), g.verify(ctx)
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

func (g *changingGroup) join(ctx context.Context) error {
	number := len(g.members) + 1
	consumer, err := g.engine.NewConsumer(ctx, stream.ConsumerConfig{
		Group: changingGroupName, Topics: []string{runnel.Topic}, Reset: stream.ResetEarliest,
		Listener: ownerListener{g.owners, number},
	})
	if err != nil {
		return err
	}
	g.members = append(g.members, consumer)
	g.polling.Go(func() {
		dst := make([]stream.Record, 1)
		var err error
		for err == nil {
			_, err = consumer.PollInto(ctx, dst)
		}
		if !errors.Is(err, stream.ErrClosed) {
			g.owners.fail(fmt.Errorf("member %d: %w", number, err))
		}
	})
	return nil
}

// leave closes the member that has joined last.
func (g *changingGroup) leave(ctx context.Context) error {
	last := g.members[len(g.members)-1]
	g.members = g.members[:len(g.members)-1]
	return last.Close(ctx)
}

// verify waits until all members are in the group's generation. Then each must have what its listener was told.
func (g *changingGroup) verify(ctx context.Context) error {
	for {
		groups, err := g.engine.Admin().Groups(ctx, changingGroupName)
		if err != nil {
			return err
		}
		info := groups[0]
		behind := func(member stream.Consumer) bool { return member.Group().Generation != info.Generation }
		if info.State == "Stable" && !slices.ContainsFunc(g.members, behind) {
			break
		}
		time.Sleep(time.Millisecond)
	}
	for i, member := range g.members {
		if has, told := member.Assignment(), g.owners.ownedBy(i+1); !slices.Equal(has, told) {
			return fmt.Errorf("verify: member %d has %v and has been told of %v", i+1, has, told)
		}
	}
	return nil
}
