package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// service is a queue whose workers are running, and call trial.handle.
type service interface {
	// enqueue returns when job n is durable.
	enqueue(n int) (isDuplicate bool, err error)
	// stopWorkers returns when their results are durable.
	stopWorkers() error
	countUnfinished() (int, error)
}

// drainTime is how long a trial waits for a job before it counts as lost.
const drainTime = 5 * time.Minute

// trial is one measurement of one row.
type trial struct {
	options
	ctx     context.Context
	closers []func() error
	mu      struct {
		sync.Mutex
		done map[int]bool
		err  error
	}
}

func (r row) measure(ctx context.Context, o options) (rate float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, o.duration+drainTime)
	defer cancel()
	if o.dir, err = os.MkdirTemp(o.dir, "runnel-bench-"); err != nil {
		return 0, err
	}
	defer os.RemoveAll(o.dir)
	t := &trial{options: o, ctx: ctx}
	t.mu.done = map[int]bool{}
	defer func() {
		for _, closer := range slices.Backward(t.closers) {
			err = errors.Join(err, closer())
		}
	}()
	s, err := r.open(t)
	if err != nil {
		return 0, err
	}

	began := time.Now()
	jobs, err := t.run(s)
	if err != nil {
		return 0, err
	}
	rate = float64(jobs) / time.Since(began).Seconds()
	return rate, t.verify(s)
}

func (t *trial) onClose(closer func() error) { t.closers = append(t.closers, closer) }

func (t *trial) run(s service) (jobs int, err error) {
	end := time.Now().Add(t.duration)
	var last atomic.Int64
	err = harness.Parallel(callers, func(int) (err error) {
		for err == nil && time.Now().Before(end) {
			_, err = s.enqueue(int(last.Add(1)))
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	jobs = int(last.Load())
	for t.countDone() < jobs {
		if err := t.ctx.Err(); err != nil {
			return 0, fmt.Errorf("%d of %d jobs have run: %w", t.countDone(), jobs, err)
		}
		time.Sleep(time.Millisecond)
	}
	return jobs, s.stopWorkers()
}

func payloadOf(n int) string { return fmt.Sprintf("%0100d", n) }

func (t *trial) handle(n int, payload string) {
	isIntact := payload == payloadOf(n)
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !isIntact:
		t.mu.err = fmt.Errorf("job %d has the payload %q", n, payload)
	case t.mu.done[n]:
		t.mu.err = fmt.Errorf("job %d has run twice", n)
	}
	t.mu.done[n] = true
}

func (t *trial) countDone() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.mu.done)
}

// verify also shows that the system has done the work of remembering ids.
func (t *trial) verify(s service) error {
	if unfinished, err := s.countUnfinished(); err != nil {
		return err
	} else if unfinished > 0 {
		return fmt.Errorf("%d jobs are not stored as finished", unfinished)
	}
	if isDuplicate, err := s.enqueue(1); err != nil {
		return err
	} else if !isDuplicate {
		return errors.New("the id of the first job has been forgotten")
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.err
}
