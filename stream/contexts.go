package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
)

// batchContexts holds the contexts of a batch's records. In most batches all records share one context, or none can be
// cancelled.
type batchContexts struct {
	all        context.Context   // the shared context, if it can be cancelled
	done       <-chan struct{}   // all.Done(), or nil
	each       []context.Context // one per record, if they differ
	watched    int               // each is watched up to here
	allWatched bool              // all is being watched
	stops      []func() bool     // cancel the batch's own watches
}

// fits reports whether ctx is the shared context and has not ended.
func (c *batchContexts) fits(ctx context.Context) bool {
	done := ctx.Done()
	return done == c.done && len(c.each) == 0 && (done == nil || ctx.Err() == nil)
}

// add stores the context of the record at index n.
func (c *batchContexts) add(ctx context.Context, n int) {
	done := ctx.Done()
	switch {
	case n == 0 && done != nil:
		c.all, c.done = ctx, done
	case n > 0 && done != c.done && len(c.each) == 0:
		for range n {
			c.each = append(c.each, c.all)
		}
		c.each = append(c.each, ctx)
	case len(c.each) > 0:
		c.each = append(c.each, ctx)
	}
}

// watch arranges for changed to be called when one of the per-record contexts ends.
func (c *batchContexts) watch(changed func()) {
	var last <-chan struct{}
	for _, ctx := range c.each[c.watched:] {
		if ctx != nil && ctx.Done() != last { // adjacent records often share one
			if last = ctx.Done(); last != nil {
				c.stops = append(c.stops, context.AfterFunc(ctx, changed))
			}
		}
	}
	c.watched = len(c.each)
}

func (c *batchContexts) unwatch() {
	for _, stop := range c.stops {
		stop()
	}
	clear(c.stops)
	c.stops, c.watched = c.stops[:0], 0
}

// reset forgets the contexts, and keeps the memory.
func (c *batchContexts) reset() {
	clear(c.each)
	*c = batchContexts{each: c.each[:0], stops: c.stops[:0]}
}

// dropCancelled fails the records whose contexts have ended.
func (b *producerBatch) dropCancelled(p *producer) {
	c := &b.contexts
	if len(c.each) == 0 {
		if c.done == nil || c.all.Err() == nil {
			return
		}
		b.expand()
		for i := range b.entries {
			b.dropAsMissed(p, i, kafka.ContextError(c.all))
		}
		return
	}
	for i, ctx := range c.each {
		if ctx != nil && ctx.Err() != nil {
			c.each[i] = nil
			b.dropAsMissed(p, i, kafka.ContextError(ctx))
		}
	}
}

// contextWatch is one watch on a context, shared by the buffered batches of a partition.
type contextWatch struct {
	done <-chan struct{}
	stop func() bool
}

// maxWatched limits the shared watches of a partition. Further ones belong to their batch.
const maxWatched = 8

// watchBatch arranges for the batch's records to fail when their contexts end. pp.mu is held.
func (p *producer) watchBatch(pp *partitionProducer, b *producerBatch) {
	c, a := &b.contexts, pp.mu.acc
	changed := func() { p.onContextDone(pp) }
	if c.watched < len(c.each) {
		c.watch(changed)
	}
	if c.done == nil || c.allWatched || len(c.each) > 0 {
		return
	}
	c.allWatched = true
	for _, w := range a.watches {
		if w.done == c.done {
			return
		}
	}
	stop := context.AfterFunc(c.all, changed)
	if len(a.watches) < maxWatched {
		a.watches = append(a.watches, contextWatch{c.done, stop})
	} else {
		c.stops = append(c.stops, stop)
	}
}

// unwatch cancels the shared watches, once no batch is waiting.
func (a *accumulator) unwatch() {
	for _, w := range a.watches {
		w.stop()
	}
	clear(a.watches)
	a.watches = a.watches[:0]
}

// onContextDone fails the buffered records whose contexts have ended.
func (p *producer) onContextDone(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.mu.acc.eachBuffered(func(b *producerBatch) { b.dropCancelled(p) })
	p.dropMissed(pp)
}
