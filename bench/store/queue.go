package store

import (
	"cmp"
	"context"
	"errors"
	"sync"
)

// OpenQueue opens or creates a queue for Config.Callers producers and as many workers.
type OpenQueue func(ctx context.Context, c Config) (Queue, error)

// Queue is a job queue whose enqueues and accepts are synced.
type Queue interface {
	// Enqueue returns when the job is durable. It is safe for concurrent use.
	Enqueue(job []byte) error
	// Work runs the workers until ctx ends, which is not an error. It accepts each job after handle has returned, and
	// returns when those accepts are durable.
	Work(ctx context.Context, handle func(job []byte)) error
	// Pending returns the number of jobs that are not accepted.
	Pending() (int, error)
	Close() error
}

// A Canceller is a Queue of OneKey jobs.
type Canceller interface {
	// Cancel durably cancels the jobs of that key, and returns their number.
	Cancel() (int, error)
}

// Instances spread the workers of a queue over clients, which connect as other processes would. Such a queue takes the
// start of a job, of KeySize bytes, for its id.
type Instances struct {
	Count        int  `json:"count"`
	Workers      int  `json:"workers"`                 // of each
	CallersApart bool `json:"callers_apart,omitempty"` // they share a further client; otherwise all instances enqueue
	OnlyLast     bool `json:"only_last,omitempty"`     // the others are idle, so that no job takes the keeper's shortcut
}

// ErrDuplicate is the result of Enqueue for a job whose id a queue with Instances or of Keyed jobs has seen.
var ErrDuplicate = errors.New("the job is a duplicate")

// Style says what a job has, and what happens before it counts as done. The zero value is a plain job.
type Style string

const (
	// Typed jobs have arguments in JSON, and stay in a history.
	Typed Style = "typed"
	// Chain jobs are typed. Each enqueues the next of Stages jobs, and is then accepted.
	Chain Style = "chain"
	// AtomicChain is Chain with both as one atomic change.
	AtomicChain Style = "atomic chain"
	// Steps jobs are typed, and durably save the results of Stages steps, one after the other.
	Steps Style = "steps"
	// Keyed jobs are typed. Each has an id that is derived from its bytes, in random order, and one of 1000 keys. The jobs of a key
	// run one at a time, in a system that can do that.
	Keyed Style = "keyed"
	// OneKey is Keyed with the same key for all jobs.
	OneKey Style = "one key"
	// Scheduled jobs are typed, and due after a random part of Config.Delay.
	Scheduled Style = "scheduled"
	// Retried jobs are typed. The first attempt fails, and the second follows after a random part of Config.Delay.
	Retried Style = "retried"
)

// Stages is the number of jobs in a chain, and of steps in a job.
const Stages = 10

// Workers calls step in a loop on n goroutines, until ctx ends or a step fails.
func Workers(ctx context.Context, n int, step func(ctx context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			for ctx.Err() == nil {
				if err := step(ctx); err != nil && !errors.Is(err, ctx.Err()) {
					errs[i] = err
					cancel()
				}
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// MaxBacklog is the most jobs that a workload lets wait for a worker, unless its row says otherwise.
const MaxBacklog = 256
