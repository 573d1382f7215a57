package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
)

// REBALANCE: members of one group poll an empty topic. One more member joins and leaves. Either the join or the leave
// is timed, until every partition has an owner again.

func newRebalanceJob(ctx context.Context, e *env, w *workload) (_ *job, err error) {
	r := &rebalanceWork{e: e, w: w, leaving: w.Kind == catalog.Leave, owners: newOwners(w.Partitions)}
	if r.session, err = e.start(ctx, w.Partitions); err != nil {
		return nil, err
	}
	others := w.Clients - 1
	_, err = r.await(ctx, others, func() error {
		return harness.Parallel(others, func(int) error { return r.join(ctx) })
	})
	if err != nil {
		return nil, errors.Join(err, r.close())
	}
	return &job{
		sides: []side{
			{runnelLabel, r.runnel},
			{"an append of 4 KiB + " + machine.SyncName + ", as each generation has one", r.limit},
		},
		close: r.close,
	}, nil
}

type rebalanceWork struct {
	e       *env
	w       *workload
	leaving bool // time the leave instead of the join
	session *session
	owners  *owners

	mu      sync.Mutex
	joined  int // how many ever have
	members []*member
}

func (r *rebalanceWork) close() error {
	var errs []error
	for _, m := range r.members {
		errs = append(errs, m.close(context.Background()))
	}
	return errors.Join(append(errs, r.session.close())...)
}

// await measures the time from a change until that many members share the partitions, and checks that the group and its
// members agree.
func (r *rebalanceWork) await(ctx context.Context, members int, change func() error) (sample, error) {
	settled := r.owners.expect(members)
	c := harness.Start(r.e.counters)
	err := change()
	if err != nil {
		return sample{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	select {
	case m := <-settled:
		taken := sample{Sample: c.Stop(1)}
		taken.SetRate(1, m.at.Sub(c.Begin))
		if m.err != nil {
			return sample{}, m.err
		}
		return taken, r.awaitStable(ctx)
	case <-ctx.Done():
		return sample{}, fmt.Errorf("a group of %d members has not settled: %w", members, ctx.Err())
	}
}

func (r *rebalanceWork) runnel(ctx context.Context) (sample, error) {
	n := r.w.records(r.e)
	all := sample{Sample: harness.Sample{}}
	var total time.Duration
	took := make([]time.Duration, 0, n)
	before := r.generation()
	for range n {
		joining, err := r.await(ctx, r.w.Clients, func() error { return r.join(ctx) })
		if err != nil {
			return sample{}, err
		}
		leaving, err := r.await(ctx, r.w.Clients-1, func() error { return r.leave(ctx) })
		if err != nil {
			return sample{}, err
		}
		one := joining
		if r.leaving {
			one = leaving
		}
		elapsed := time.Duration(one.Sample[harness.PerRecord])
		total += elapsed
		took = append(took, elapsed)
		all.Sample[harness.Allocs] += one.Sample[harness.Allocs] / float64(n)
		all.read++
	}
	all.SetRate(n, total)
	all.SetLatencies(took)
	all.how = fmt.Sprintf("%.1f generations for joining and leaving", float64(r.generation()-before)/float64(n))
	return all, nil
}

// generation is that of the member that stays longest.
func (r *rebalanceWork) generation() int32 { return r.members[0].consumer.Group().Generation }
