package wire

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	maxUnacked    = 64 // calls in an acker's queue
	parallelSyncs = 4
	// quickSync is the duration below which a sync is not worth another goroutine. That is so in memory.
	quickSync = 15 * time.Microsecond
)

// acker answers Produce requests that wait for a sync. Meanwhile the connection appends the next ones, which then share
// a sync. Its goroutine starts on first use.
type acker struct {
	queue   chan *produceCall
	pending sync.WaitGroup // counts the unanswered calls
	backlog atomic.Int32   // the same number
	quick   atomic.Bool    // the last sync was quick
	out     encoder
}

// acknowledge answers p after the earlier calls, and after the syncs that it needs.
func (c *conn) acknowledge(p *produceCall) error {
	a := &c.acker
	if a.backlog.Load() == 0 && p.barrier == 0 && (!c.syncsFirst(p) || a.quick.Load()) {
		p.stage()
		for i := range p.batches {
			c.awaitSync(p, &p.batches[i])
		}
		c.out.response(p.header, &p.resp)
		p.free()
		return nil
	}
	if err := c.flush(); err != nil {
		return err
	}
	if a.queue == nil {
		a.queue = make(chan *produceCall, maxUnacked)
		c.running.Go(c.runAcker)
	}
	if p.large() {
		defer a.pending.Wait()
	}
	a.pending.Add(1)
	a.backlog.Add(1)
	a.queue <- p
	return nil
}

// stage stages the small batches of a call in the journal, so that they share one sync.
func (p *produceCall) stage() {
	if len(p.batches) < 2 {
		return
	}
	for i := range p.batches {
		if b := &p.batches[i]; b.unsynced != nil {
			b.unsynced.Stage(b.end)
		}
	}
}

func (c *conn) stopAcker() {
	if a := &c.acker; a.queue != nil {
		close(a.queue)
		a.pending.Wait()
	}
}

func (c *conn) runAcker() {
	a := &c.acker
	var calls []*produceCall
	for p := range a.queue {
		calls = append(calls[:0], p)
		for range len(a.queue) {
			calls = append(calls, <-a.queue)
		}
		c.syncAndAnswer(calls)
		clear(calls)
		a.backlog.Add(int32(-len(calls)))
		a.pending.Add(-len(calls))
	}
}

func (c *conn) syncAndAnswer(calls []*produceCall) {
	defer c.catchPanic()
	if !c.b.Remote.Syncs() { // an upload syncs all logs together
		c.syncTogether(calls)
	}
	for _, p := range calls {
		c.awaitRemote(p)
		for i := range p.batches {
			c.awaitSync(p, &p.batches[i])
		}
		c.acker.out.response(p.header, &p.resp)
		p.free()
	}
	c.writeAnswers()
}

func (c *conn) writeAnswers() {
	if c.write(&c.acker.out) != nil {
		c.hangUp()
	}
}

// awaitRemote returns when the remote store has the batches of p, or they have failed.
func (c *conn) awaitRemote(p *produceCall) {
	if c.b.Remote.Covers(p.barrier) {
		return
	}
	c.writeAnswers() // those of earlier calls need not wait for this upload
	ctx, cancel := context.WithDeadline(c.ctx, p.deadline)
	defer cancel()
	if c.b.Remote.Wait(ctx, p.barrier) == nil {
		return
	}
	for i := range p.batches {
		if b := &p.batches[i]; b.isUnsynced() {
			b.unsynced = nil
			p.fail(b, refusef(kerr.RequestTimedOut, "the object store has not confirmed the records"))
		}
	}
}

// syncTogether speeds up the syncs of calls that have written to more than one log. It stages the logs with little unsynced data,
// which then share one sync. It syncs the other logs in parallel, and waits for them.
func (c *conn) syncTogether(calls []*produceCall) {
	type job struct {
		call  *produceCall
		batch *producedBatch
	}
	last := map[*broker.LogHandle]job{}
	for _, p := range calls {
		for i := range p.batches {
			if b := &p.batches[i]; b.unsynced != nil {
				last[b.unsynced] = job{p, b}
			}
		}
	}
	if len(last) < 2 {
		return
	}
	maps.DeleteFunc(last, func(f *broker.LogHandle, j job) bool { return f.Stage(j.batch.end) })
	jobs := make(chan job, len(last))
	for _, j := range last {
		jobs <- j
	}
	close(jobs)
	var helpers sync.WaitGroup
	for range min(len(last), parallelSyncs) {
		helpers.Go(func() {
			defer c.catchPanic()
			for j := range jobs {
				c.awaitSync(j.call, j.batch)
			}
		})
	}
	helpers.Wait()
}

// awaitSync returns when b needs no sync any more, or has failed.
func (c *conn) awaitSync(p *produceCall, b *producedBatch) {
	f := b.unsynced
	b.unsynced = nil
	if f == nil || f.DurableEnd() >= b.end {
		return
	}
	began := time.Now()
	// A context that can end would move the sync to another goroutine.
	if err := f.WaitDurable(context.Background(), b.end); err != nil {
		p.fail(b, kafka.Storage(err))
	}
	c.acker.quick.Store(time.Since(began) < quickSync)
}
