package main

import (
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

// A call sends one record and returns its offset when its level is reached.
type call func(key, value []byte) (offset int64, err error)

// callers are goroutines, one a shard, each of which sends the next record of its shard when the one before is
// acknowledged.
type callers struct {
	gen      *dataset.Generator
	calls    []call
	counters harness.Counters
	receipts [][]int64 // the offsets in each shard's receipts
}

// newCallers creates as many callers as calls; each has room for n receipts.
func (e *env) newCallers(g *dataset.Generator, calls []call, n int) *callers {
	c := &callers{gen: g, counters: e.counters, calls: calls, receipts: make([][]int64, len(calls))}
	for shard := range c.receipts {
		c.receipts[shard] = make([]int64, 0, n)
	}
	return c
}

// run has each caller send its next n records. Single calls are timed only if each is set.
func (c *callers) run(n int, each bool) (sample, error) {
	took := make([]time.Duration, 0)
	if each {
		took = make([]time.Duration, n*len(c.calls))
	}
	clock := harness.Start(c.counters)
	err := harness.Parallel(len(c.calls), func(shard int) error {
		if each {
			return c.sendTimed(shard, took[shard*n:][:n])
		}
		return c.send(shard, n)
	})
	taken := sample{Sample: clock.Stop(n * len(c.calls))}
	if err != nil {
		return sample{}, err
	}
	if each {
		taken.SetLatencies(took)
	}
	return taken, nil
}

func (c *callers) send(shard, n int) error {
	call, told := c.calls[shard], c.receipts[shard]
	defer func() { c.receipts[shard] = told }()
	var key [dataset.KeySize]byte
	for range n {
		i := len(told)
		c.gen.Key(&key, shard, i)
		offset, err := call(key[:], c.gen.Value(shard, i))
		if err != nil {
			return err
		}
		told = append(told, offset)
	}
	return nil
}

// sendTimed is send that fills took with the time of each call, the reading of the clock included.
func (c *callers) sendTimed(shard int, took []time.Duration) error {
	last := time.Now()
	for i := range took {
		if err := c.send(shard, 1); err != nil {
			return err
		}
		now := time.Now()
		took[i], last = now.Sub(last), now
	}
	return nil
}

// checker returns a checker that expects what was sent where the receipts say.
func (c *callers) checker() *dataset.Checker {
	check := dataset.NewChecker(c.gen, 0, len(c.calls))
	check.Receipts = c.receipts
	return check
}
