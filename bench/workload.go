package main

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/stream"
)

// topic is the topic of every workload.
const topic = "bench"

// A workload is a counted row of the catalog, done by Runnel and by the machine's limits in turn.
type workload struct {
	catalog.Row
	shards  int // partitions or callers, each with an equal share of the records
	prepare func(context.Context, *env, *workload) (*job, error)
}

// A job is a workload that is ready to run.
type job struct {
	sides []side // Runnel, then the limits, the one that counts first
	close func() error
}

// noClose is for jobs that keep nothing between rounds.
func noClose() error { return nil }

// workloads are in the order in which they run.
var workloads = countedRows()

func countedRows() (all []*workload) {
	for _, row := range catalog.Rows(catalog.Sizes{}) {
		if row.Counted.Count == 0 {
			continue
		}
		w := &workload{Row: row, shards: row.Partitions, prepare: preparers[row.Kind]}
		switch row.Kind {
		case catalog.Calls:
			w.shards = row.Clients
		case catalog.Join, catalog.Leave:
			w.shards = 1
		}
		if row.Synced && syncedPreparers[row.Kind] != nil {
			w.prepare = syncedPreparers[row.Kind]
		}
		all = append(all, w)
	}
	return all
}

// preparers has the code for each kind of work, and syncedPreparers that of kinds whose limit differs when they sync.
var (
	preparers = map[catalog.Kind]func(context.Context, *env, *workload) (*job, error){
		catalog.Bulk: produceAsync, catalog.Calls: produceSync, catalog.Transit: endToEnd,
		catalog.Scan: newConsumeJob, catalog.GroupScan: newGroupJob,
		catalog.Join: newRebalanceJob, catalog.Leave: newRebalanceJob,
		catalog.Commit: newCommitJob, catalog.Txn: transact, catalog.Process: processCopies,
	}
	syncedPreparers = map[catalog.Kind]func(context.Context, *env, *workload) (*job, error){
		catalog.Bulk: produceBulk, catalog.Calls: produceSynced,
	}
)

func (w *workload) acks() stream.Acks {
	if w.Synced {
		return stream.AcksSynced
	}
	return stream.AcksWritten
}

// perShard is the number of timed records of each shard.
func (w *workload) perShard(e *env) int {
	return max(1, w.Counted.Least, int(float64(w.Counted.Count)*e.factor)/w.shards)
}

// records is the number of timed records.
func (w *workload) records(e *env) int { return w.perShard(e) * w.shards }

// extra is how many records each shard writes besides.
func (w *workload) extra(e *env) int {
	if w.Counted.More == 0 {
		return 0
	}
	return max(1, int(float64(w.Counted.More)*e.factor)/w.shards)
}

// written is how many records are written in all, and have to be read back.
func (w *workload) written(e *env) int { return w.records(e) + w.extra(e)*w.shards }

// bytes is the size of the keys and values of the timed records.
func (w *workload) bytes(e *env) int {
	switch w.Kind {
	case catalog.Join, catalog.Leave, catalog.Commit, catalog.Txn: // they count no records
		return 0
	}
	return w.records(e) * (dataset.KeySize + w.Size)
}

// choose returns the workloads whose names the expression matches.
func choose(expr string) ([]*workload, error) {
	re, err := regexp.Compile(expr)
	if err != nil {
		return nil, err
	}
	var chosen []*workload
	names := make([]string, len(workloads))
	for i, w := range workloads {
		names[i] = w.Name
		if re.MatchString(w.Name) {
			chosen = append(chosen, w)
		}
	}
	if chosen == nil {
		return nil, fmt.Errorf("no workload matches %q; there are %s", expr, strings.Join(names, ", "))
	}
	return chosen, nil
}

// An env is what workloads run in.
type env struct {
	dir    string // everything is below it
	factor float64
	open   func(dir string) (stream.Client, error)
	about  machine.Environment

	counters harness.Counters // of the workload that runs
}

// scratch creates a new directory; its remover is called when its owner is done with it.
func (e *env) scratch() (dir string, remove func() error, err error) {
	dir, err = os.MkdirTemp(e.dir, "run-")
	return dir, func() error { return os.RemoveAll(dir) }, err
}
