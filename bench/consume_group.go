package main

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/dataset"
)

// P7/g and P8/g: as P7 and P8, but each pass is read by a group of its own, whose members join while the clock runs.

func newGroupJob(ctx context.Context, e *env, w *workload) (*job, error) {
	c, err := newConsumeWork(ctx, e, w, w.Borrow)
	if err != nil {
		return nil, err
	}
	g := &groupWork{consumeWork: c}
	return g.job(g.runnel), nil
}

type groupWork struct {
	*consumeWork
	groups int // that have read
}

// group returns readers that form a new group.
func (g *groupWork) group(parts []*partitionReader) *groupReaders {
	g.groups++
	return newGroupReaders(g.session.client, fmt.Sprintf("group-%d", g.groups), g.borrow, parts)
}

func (g *groupWork) runnel(ctx context.Context) (sample, error) {
	end := int64(g.w.perShard(g.e))
	got := make([]dataset.Tally, g.w.shards)
	tallied := make([]*partitionReader, g.w.shards)
	for p := range tallied {
		tallied[p] = &partitionReader{end: end, take: tallying(&got[p])}
	}
	taken, err := g.group(tallied).read(ctx, g.w.Clients)
	if err == nil {
		err = g.checkTallies(got)
	}
	if err != nil {
		return sample{}, err
	}
	checks := make([]*dataset.Checker, g.w.shards)
	compared := make([]*partitionReader, g.w.shards)
	for p := range compared {
		checks[p] = dataset.NewChecker(g.gen, p, 1)
		compared[p] = &partitionReader{end: end, take: checking(checks[p])}
	}
	if _, err := g.group(compared).read(ctx, g.w.Clients); err != nil {
		return sample{}, err
	}
	for _, c := range checks {
		if err := c.Done(int(end)); err != nil {
			return sample{}, err
		}
		taken.read += int(end)
	}
	return taken, nil
}
