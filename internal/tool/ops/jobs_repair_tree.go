package ops

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// This file brings a dead job back together with its dead descendants. Each descendant comes back before its parent, or the parent
// would only die again of the dead child.

// maxConcurrentCalls lets the calls for a large tree share their syncs, and on Kafka their trips to the keeper.
const maxConcurrentCalls = 32

var onlyDead = []stream.JobState{stream.JobDead}

// deadTree has the dead descendants of a job that can come back, by their depth. It does not descend below a job that is not dead,
// since that job has coped with the deaths of its children.
type deadTree [][]ledger.Place

func (t deadTree) size() (n int) {
	for _, level := range t {
		n += len(level)
	}
	return n
}

// offerDescendants adds an effect that says how many dead descendants stay dead if only the job itself is run. It also sets
// HasDeadDescendants, so that the caller can offer ActionRunTree.
func (r *repair) offerDescendants(ctx context.Context) {
	if n, isAll := r.countDeadTree(ctx); n > 0 {
		r.result.HasDeadDescendants = true
		r.effectf("It has %s, which this does not bring back.", countAtLeast(n, isAll, "dead descendant"))
	}
}

func (r *repair) runTree(ctx context.Context) (applyFunc, error) {
	if r.job.State != stream.JobDead {
		return nil, refusal("the job is not dead")
	}
	if err := r.checkRevival(ctx); err != nil {
		return nil, err
	}
	n, isAll := r.countDeadTree(ctx)
	r.effectf("The job and %s begin again with their first attempts, each job after those below it.", countAtLeast(n, isAll, "dead descendant"))
	r.effectf("Steps that have succeeded do not run again. A descendant stays dead if its deadline has passed, or an open job has its id.")
	var names []Text
	for _, e := range r.job.eventsOf(jobtable.EventChild, jobtable.OutcomeDead) {
		names = append(names, e.Name)
	}
	if len(names) > 0 {
		r.effectf("The job has seen these children die: %s. If it has made up for one of them, both will have had their effects.", listed(names))
	}
	r.noteWhenItRuns()
	return r.reviveTree, nil
}

func countAtLeast(n int, isAll bool, noun string) string {
	if isAll {
		return count(n, noun)
	}
	return "at least " + count(n, noun)
}

func (r *repair) countDeadTree(ctx context.Context) (n int, isAll bool) {
	ctx, stop := context.WithTimeout(ctx, relativesTime)
	defer stop()
	tree, err := r.readDeadTree(ctx)
	return tree.size(), err == nil
}

// reviveTree brings back the dead descendants, deepest first, and then the job. After an error the job stays dead, so that the repair
// can be repeated.
func (r *repair) reviveTree(ctx context.Context) (int, error) {
	tree, err := r.readDeadTree(ctx)
	var revived atomic.Int64
	revive := func(at ledger.Place) error {
		filter := filterAt(at)
		filter.States = onlyDead
		n, err := r.ChangeJobs(ctx, string(r.queue), backend.RunNow, filter, time.Time{})
		revived.Add(int64(n))
		return err
	}
	for _, level := range slices.Backward(slices.Insert(tree, 0, []ledger.Place{r.result.Job.place()})) {
		if err == nil {
			err = forEachPlace(level, revive)
		}
	}
	return int(revived.Load()), err
}

// readDeadTree finds the dead descendants of the job that can come back. With an error, it returns those that it has found so far.
func (r *repair) readDeadTree(ctx context.Context) (tree deadTree, _ error) {
	for parents := []ledger.Place{r.result.Job.place()}; ; {
		var mu sync.Mutex
		var died, level []ledger.Place
		add := func(to *[]ledger.Place, at ledger.Place) {
			mu.Lock()
			defer mu.Unlock()
			*to = append(*to, at)
		}
		listErr := forEachPlace(parents, func(parent ledger.Place) error {
			for child, err := range r.ListChildren(ctx, string(r.queue), parent, "") {
				if err != nil {
					return err
				}
				if child.Outcome == stream.JobDied && child.Topic != "" {
					add(&died, placeAt(child.Topic, child.Partition, child.Offset))
				}
			}
			return nil
		})
		lookErr := forEachPlace(died, func(at ledger.Place) error {
			canComeBack, err := r.canComeBack(ctx, at)
			if canComeBack {
				add(&level, at)
			}
			return err
		})

		tree = append(tree, level)
		if err := cmp.Or(listErr, lookErr); len(level) == 0 || err != nil {
			return tree, err
		}
		parents = level
	}
}

// canComeBack reports whether the job at a place is still dead, and checkRevival accepts it.
func (r *repair) canComeBack(ctx context.Context, at ledger.Place) (bool, error) {
	filter := filterAt(at)
	filter.States = onlyDead
	for found, err := range r.ListJobs(ctx, string(r.queue), filter) {
		if err != nil {
			return false, err
		}
		alone := repair{relatives: r.relatives, req: r.req, job: &tracedJob{Job: jobOf(&found)}}
		if err := alone.checkRevival(ctx); Reason(err) == "" {
			return err == nil, err
		}
	}
	return false, nil
}

// forEachPlace calls fn for each place, several calls at a time. After an error it begins no further call.
func forEachPlace(places []ledger.Place, fn func(ledger.Place) error) error {
	var next atomic.Int64
	var callers sync.WaitGroup
	errs := make([]error, min(len(places), maxConcurrentCalls))
	for caller := range errs {
		callers.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(places)); i = next.Add(1) - 1 {
				if errs[caller] = fn(places[i]); errs[caller] != nil {
					next.Store(int64(len(places)))
				}
			}
		})
	}
	callers.Wait()
	return cmp.Or(errs...)
}
