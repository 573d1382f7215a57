package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
)

// decisionSize is about what Runnel's store writes for the decision on a transaction in a few partitions.
const decisionSize = 256

// txnLog is the minimum that a transaction costs. Each partition's records are one batch in a file of its own, and
// these files are synced concurrently. Then a decision is synced in another file. There are no markers, so a reader
// would need that file to know the outcome.
type txnLog struct {
	parts     []*os.File
	at        []int64 // where the next batch of each goes
	base      []int64 // its first offset
	decisions *os.File
	decision  [decisionSize]byte
}

// commit writes the batches that are not empty, and then the decision.
func (l *txnLog) commit(batches []machine.CommitGroup) error {
	err := harness.Parallel(len(batches), func(p int) error {
		if batches[p].Count == 0 {
			return nil
		}
		return l.write(p, &batches[p])
	})
	if err != nil {
		return err
	}
	if _, err := l.decisions.Write(l.decision[:]); err != nil {
		return err
	}
	return machine.Datasync(l.decisions)
}

func (l *txnLog) write(p int, g *machine.CommitGroup) error {
	machine.Seal(g.Batch, l.base[p], g.Count, time.Now().UnixMilli())
	if _, err := l.parts[p].WriteAt(g.Batch, l.at[p]); err != nil {
		return err
	}
	l.at[p] += int64(len(g.Batch))
	l.base[p] += int64(g.Count)
	g.Batch, g.Count = g.Batch[:0], 0
	return machine.Datasync(l.parts[p])
}

func (t *txnWork) limit(context.Context) (_ sample, err error) {
	dir, remove, err := t.e.scratch()
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	l := &txnLog{at: make([]int64, t.w.shards), base: make([]int64, t.w.shards)}
	how := ""
	open := func(name string, size int) *os.File {
		f, reserved, openErr := machine.OpenReserved(filepath.Join(dir, name), size)
		err, how = errors.Join(err, openErr), reserved
		return f
	}
	for shard := range t.w.shards {
		l.parts = append(l.parts, open(fmt.Sprint(shard), machine.LogSize(t.perShard(), dataset.KeySize+t.gen.Size,
			max(1, t.w.PerStep/t.w.shards))))
	}
	l.decisions = open("decisions", t.w.records(t.e)*decisionSize)
	for _, f := range append(l.parts, l.decisions) {
		defer func() { err = errors.Join(err, f.Close()) }()
	}
	if err != nil {
		return sample{}, err
	}
	batches := make([]machine.CommitGroup, t.w.shards)
	var key [dataset.KeySize]byte
	taken, err := t.run(func(i int) error {
		for k := range t.w.PerStep {
			shard, number := t.locate(i, k)
			t.gen.Key(&key, shard, number)
			batches[shard].Add(key[:], t.gen.Value(shard, number))
		}
		return l.commit(batches)
	})
	if err != nil {
		return sample{}, err
	}
	taken.how = how
	read := 0
	for shard, f := range l.parts {
		written, err := os.ReadFile(f.Name())
		if err != nil {
			return sample{}, err
		}
		check := dataset.NewChecker(t.gen, shard, 1)
		if err := errors.Join(machine.CheckLog(written, check), check.Done(t.perShard())); err != nil {
			return sample{}, err
		}
		read += t.perShard()
	}
	taken.read = read / t.w.PerStep
	return taken, nil
}
