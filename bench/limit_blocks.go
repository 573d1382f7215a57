package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
)

// syncedBlock is the size of one write of the limit.
const syncedBlock = 4 << 10

func (r *rebalanceWork) limit(context.Context) (sample, error) {
	return r.e.syncedBlocks(r.w.records(r.e), 1)
}

// syncedBlocks makes n times so many synced writes in a row.
func (e *env) syncedBlocks(n, row int) (_ sample, err error) {
	dir, remove, err := e.scratch()
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	f, how, err := machine.OpenReserved(filepath.Join(dir, "limit"), n*row*syncedBlock)
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	gen := dataset.NewGenerator(syncedBlock)
	took := make([]time.Duration, n)
	c := harness.Start(e.counters)
	for i := range took {
		begin := time.Now()
		for b := range row {
			if _, err := f.Write(gen.Value(0, i*row+b)); err != nil {
				return sample{}, err
			}
			if err := machine.Datasync(f); err != nil {
				return sample{}, err
			}
		}
		took[i] = time.Since(begin)
	}
	taken := sample{Sample: c.Stop(n)}
	taken.SetLatencies(took)
	taken.how = how
	written, err := os.ReadFile(f.Name())
	if err != nil {
		return sample{}, err
	}
	blocks, err := sameBlocks(written, gen, n*row)
	taken.read = blocks / row
	return taken, err
}

// sameBlocks reports whether a file is the first n values of the generator.
func sameBlocks(file []byte, g *dataset.Generator, n int) (int, error) {
	for i := range n {
		if len(file) < g.Size || !slices.Equal(file[:g.Size], g.Value(0, i)) {
			return i, fmt.Errorf("block %d of %d has other bytes than were written", i, n)
		}
		file = file[g.Size:]
	}
	return n, nil
}
