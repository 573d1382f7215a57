package versus

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// A ledger checks that each job is handled once, with its bytes, in any order.
type ledger struct {
	gen     *dataset.Generator
	backlog chan struct{} // a token for each job that is not handled yet

	mu   sync.Mutex
	sent int
	open map[[store.KeySize]byte]time.Time // when each job was enqueued
	took []time.Duration
}

// reserve waits for n places in the backlog.
func (l *ledger) reserve(ctx context.Context, n int) error {
	for range n {
		select {
		case l.backlog <- struct{}{}:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

func (l *ledger) enqueue(ctx context.Context, q store.Queue) error {
	if err := l.reserve(ctx, 1); err != nil {
		return err
	}
	var key [store.KeySize]byte
	l.mu.Lock()
	l.gen.Key(&key, 0, l.sent)
	value := l.gen.Value(0, l.sent)
	l.open[key] = time.Now()
	l.sent++
	l.mu.Unlock()
	return q.Enqueue(store.Join(key[:], value))
}

// handle is a store.Visit.
func (l *ledger) handle(key, value []byte, _ int64) error {
	_, i, ok := dataset.Origin(key)
	if !ok || !bytes.Equal(value, l.gen.Value(0, i)) {
		return fmt.Errorf("job %d has other bytes than were enqueued", i)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	since, ok := l.open[[store.KeySize]byte(key)]
	if !ok {
		return fmt.Errorf("job %d was delivered twice, or never enqueued", i)
	}
	delete(l.open, [store.KeySize]byte(key))
	l.took = append(l.took, time.Since(since))
	<-l.backlog
	return nil
}

// drain waits until all jobs are handled. Nothing may be enqueued meanwhile.
func (l *ledger) drain(ctx context.Context) error {
	// A long backlog may take any time, as long as it shrinks.
	for left := cap(l.backlog); left > 0; left -= store.MaxBacklog {
		ctx, cancel := context.WithTimeoutCause(ctx, 2*time.Minute, errors.New("a job was not delivered"))
		err := l.reserve(ctx, min(left, store.MaxBacklog))
		cancel()
		if err != nil {
			return err
		}
	}
	for range cap(l.backlog) {
		<-l.backlog
	}
	return nil
}

// jobs does work on a queue, and then opens it again to see that no job is left.
func (t *trial) jobs(ctx context.Context, work func(context.Context, store.Queue) error) error {
	c := t.config()
	c.Callers = t.Clients
	open := t.system.OpenQueue
	if t.Style != "" {
		open = t.system.OpenStyled
	} else if t.Database != "" {
		open = t.system.OpenInDatabase
	}
	if open == nil {
		return t.idleSyncs(ctx, c)
	}
	q, err := open(ctx, c)
	if err != nil {
		return err
	}
	if err := errors.Join(work(ctx, q), q.Close()); err != nil {
		return err
	}
	if q, err = open(ctx, c); err != nil {
		return err
	}
	n, err := q.Pending()
	if n != 0 {
		err = fmt.Errorf("%d jobs were handled but not accepted", n)
	}
	return errors.Join(err, q.Close())
}

// idlePause lets the accept of the previous job finish. It varies, so that jobs do not fall in step with polls.
func idlePause() { time.Sleep(2*time.Millisecond + rand.N(10*time.Millisecond)) }

// work has a producer for each client. The clock runs until the last accept is durable. In an idle row there is one job
// at a time, timed from the call of Enqueue to the handler.
func (t *trial) work(ctx context.Context, q store.Queue) error {
	backlog := make(chan struct{}, cmp.Or(t.Backlog, store.MaxBacklog))
	l := &ledger{gen: t.gen, backlog: backlog, open: map[[store.KeySize]byte]time.Time{}}
	ctx, cancel := context.WithCancelCause(ctx)
	working, stop := context.WithCancel(ctx)
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel(nil)
	defer stop()
	failOn := func(err error) {
		if err != nil {
			cancel(err)
		}
	}
	workers.Go(func() {
		failOn(q.Work(working, func(job []byte) {
			time.Sleep(t.JobTime)
			failOn(store.Visit(l.handle).Joined(job, 0))
		}))
	})
	failOn(l.enqueue(ctx, q)) // the first job creates files and connections
	failOn(l.drain(ctx))
	var begun atomic.Int64
	c := t.start()
	failOn(harness.Parallel(t.Clients, func(int) error {
		for t.Count == 0 || begun.Add(1) <= int64(t.Count) {
			if t.Kind == catalog.IdleJob {
				failOn(l.drain(ctx))
				idlePause()
			}
			if err := l.enqueue(ctx, q); err != nil || c.over.Load() {
				return err
			}
		}
		return nil
	}))
	failOn(l.drain(ctx))
	stop()
	workers.Wait()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	t.stop(c, l.sent-1)
	if t.Kind == catalog.IdleJob {
		t.sample.SetLatencies(l.took[1:])
		delete(t.sample, harness.Rate) // the pauses decide it
	}
	t.sample[harness.Verified] = float64(len(l.took))
	if t.Suite == catalog.Workers || (t.Style == store.Keyed && t.Keep == 0) {
		return t.repeatFirstJob(q)
	}
	return nil
}

// repeatFirstJob shows that a queue has done the work of remembering ids.
func (t *trial) repeatFirstJob(q store.Queue) error {
	var key [store.KeySize]byte
	t.gen.Key(&key, 0, 0)
	if err := q.Enqueue(store.Join(key[:], t.gen.Value(0, 0))); !errors.Is(err, store.ErrDuplicate) {
		return errors.Join(errors.New("the id of the first job has been forgotten"), err)
	}
	return nil
}

// idleSyncs is the machine's part in an idle row: one synced append after each pause.
func (t *trial) idleSyncs(ctx context.Context, config store.Config) (err error) {
	if t.log, err = t.system.Open(ctx, config); err != nil {
		return err
	}
	var took []time.Duration
	var key [store.KeySize]byte
	for c := t.start(); len(took) == 0 || !c.over.Load(); {
		idlePause()
		t.gen.Key(&key, 0, len(took))
		begin := time.Now()
		if err := t.log.Append(key[:], t.gen.Value(0, len(took))); err != nil {
			return err
		}
		took = append(took, time.Since(begin))
	}
	t.sample.SetLatencies(took)
	return t.verify(0, len(took))
}
