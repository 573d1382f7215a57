package client

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// channels is a QueueDriver whose leases and deliveries are numbers of attempts.
type channels struct {
	leases   chan int
	acks     chan Ack
	finished error
	handler  HandlerContext
}

func (c *channels) Acquire(ctx context.Context) (int, error) {
	select {
	case lease := <-c.leases:
		return lease, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

func (c *channels) Limit(parent context.Context, _ int) (context.Context, context.CancelFunc) {
	return parent, func() {}
}

func (c *channels) ContextOf(int) *HandlerContext { return &c.handler }

func (c *channels) NewWorker() QueueWorker[int]  { return c }
func (c *channels) Drain()                       {}
func (c *channels) Close()                       {}
func (c *channels) Job(lease int) Job            { return Job{Attempt: lease} }
func (c *channels) Deliver(lease int) int        { return lease }
func (c *channels) Acknowledge(_ int, ack Ack)   { c.acks <- ack }
func (c *channels) Finish(context.Context) error { return c.finished }

func newRun(handler func(context.Context, int) error) (*QueueRun[int, int], *channels) {
	driver := &channels{leases: make(chan int), acks: make(chan Ack, 1)}
	run := &QueueRun[int, int]{
		Driver: driver, Life: NewQueueLife(), Handler: handler, Workers: 1, DrainTimeout: time.Minute, Logger: discard,
		Backoff: &JobBackoff{Custom: func(attempt int) time.Duration { return time.Duration(attempt) }},
	}
	run.pool.permits = make(chan struct{}, 1) // for the tests that call handle without Run
	return run, driver
}

// One worker acknowledges for a handler however that ends, and goes on.
func TestQueueRunAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run, driver := newRun(func(_ context.Context, attempt int) error {
			switch attempt {
			case 1:
				return errBoom
			case 2:
				panic("boom")
			case 3:
				runtime.Goexit()
			case 4:
				return kafka.Reject(errBoom)
			}
			return nil
		})
		go func() { _ = run.Run(t.Context()) }()
		for i, want := range []Ack{
			{Type: Release, Delay: 1, Reason: "boom"},
			{Type: Release, Delay: 2, Reason: "the handler panicked: boom"},
			{Type: Release, Delay: 3, Reason: errGoexit.Error()},
			{Type: Reject, Reason: "boom"},
			{Type: Accept},
		} {
			driver.leases <- i + 1
			kit.Eq(t, "ack", <-driver.acks, want)
		}
	})
}

// A record that comes together with the stop goes back, unless that would use an attempt without running the job.
func TestRecordThatComesWithTheStop(t *testing.T) {
	stopped, stop := context.WithCancel(t.Context())
	stop()
	for usesAttempt, want := range map[bool]AckType{false: Return, true: Accept} {
		run, driver := newRun(func(context.Context, int) error { return nil })
		run.taking, run.handling = stopped, t.Context()
		run.ReturnUsesAttempt = usesAttempt
		run.handle(driver, 1)
		kit.Eq(t, "type", (<-driver.acks).Type, want)
	}
}

// A failed job is released with the default delay if the application's Backoff ends its goroutine.
func TestBackoffThatExits(t *testing.T) {
	run, driver := newRun(func(context.Context, int) error { return errBoom })
	run.taking, run.handling = t.Context(), t.Context()
	run.Backoff.Custom = func(int) time.Duration {
		runtime.Goexit()
		return 0
	}
	var worker sync.WaitGroup
	worker.Go(func() { run.handle(driver, 1) })
	worker.Wait()
	kit.Eq(t, "acks", len(driver.acks), 1)
	if ack := <-driver.acks; ack.Type != Release || ack.Delay.Round(time.Second) != time.Second {
		t.Errorf("the ack is %+v, want a release for about a second", ack)
	}
}

func TestQueueRunStops(t *testing.T) {
	for name, c := range map[string]struct {
		stop     func(life *QueueLife, cancel func())
		finished error
		took     time.Duration
		want     error
	}{
		"context":         {func(_ *QueueLife, cancel func()) { cancel() }, nil, time.Minute, context.Canceled},
		"acks lost":       {func(_ *QueueLife, cancel func()) { cancel() }, errBoom, time.Minute, errBoom},
		"Close":           {func(l *QueueLife, _ func()) { l.BeginClose() }, nil, time.Minute + handlerGrace, kafka.ErrClosed},
		"impatient Close": {func(l *QueueLife, _ func()) { l.BeginClose(); l.Abort() }, nil, handlerGrace, kafka.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				run, driver := newRun(nil)
				run.Handler = func(ctx context.Context, _ int) error {
					c.stop(run.Life, cancel)
					<-ctx.Done()
					return nil
				}
				driver.finished = c.finished
				go func() { driver.leases <- 1 }()

				// This driver does not notice Close, so its worker counts as stuck then.
				start := time.Now()
				err := run.Run(ctx)
				kit.Eq(t, "duration", time.Since(start), c.took)
				kit.Eq(t, "type", (<-driver.acks).Type, Return)
				kit.Eq(t, "the error matches", errors.Is(err, c.want), true)
				kit.Eq(t, "a clean stop", errors.Is(err, context.Canceled), c.want == context.Canceled)
			})
		})
	}
}

func TestQueueRunAllocatesNothingForAJob(t *testing.T) {
	run, driver := newRun(func(context.Context, int) error { return nil })
	run.taking, run.handling = t.Context(), t.Context()
	allocations := testing.AllocsPerRun(100, func() {
		run.handle(driver, 1)
		<-driver.acks
	})
	kit.Eq(t, "allocations", allocations, 0)
}
