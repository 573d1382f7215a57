package keeper

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	maxCursors   = 128
	maxPageItems = 256
	// cursorTimeout is how long a cursor stays open without a request, and so how long the caller's loop may take for one page.
	cursorTimeout = 10 * time.Minute
)

// cursors are the lists that other processes are reading. Each has a goroutine, which reads one page ahead.
type cursors struct {
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		open map[int64]*cursor
	}
}

// source yields the items of a list.
type source func(ctx context.Context, yield func(listItem) bool)

type cursor struct {
	ctx    context.Context
	cancel context.CancelFunc
	expiry *time.Timer
	pages  chan page

	turn   chans.Mutex // held to use the next two fields
	last   page        // its reply may have been lost
	serial int         // of last
}

var errNoCursor = fmt.Errorf("%w: the server has restarted during the list, or the loop has paused for %v; list again",
	kafka.ErrTimeout, cursorTimeout)

// open opens a cursor and starts its goroutine. It does nothing if the cursor is open already.
func (cs *cursors) open(id int64, items source) error {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	switch {
	case cs.mu.open[id] != nil:
		return nil
	case len(cs.mu.open) >= maxCursors:
		return fmt.Errorf("%w: it is busy with %d other lists of jobs", ErrAway, maxCursors)
	case cs.mu.open == nil:
		cs.mu.open = map[int64]*cursor{}
	}
	c := &cursor{pages: make(chan page), turn: make(chans.Mutex, 1), serial: -1}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.expiry = time.AfterFunc(cursorTimeout, func() { cs.close(id) })
	cs.mu.open[id] = c
	cs.running.Go(func() { c.read(items) })
	return nil
}

func (c *cursor) read(items source) {
	var next page
	size := 0
	items(c.ctx, func(item listItem) bool {
		next.items = append(next.items, item)
		size += len(item.job.Key) + len(item.job.Value) + len(item.job.Result) + len(item.child.Result)
		for _, h := range item.job.Headers {
			size += len(h.Key) + len(h.Value)
		}
		if len(next.items) == maxPageItems || size >= maxReplyBytes {
			c.offer(next)
			next = page{}
			size = 0
		}
		return c.ctx.Err() == nil
	})
	next.isLast = true
	c.offer(next)
}

func (c *cursor) offer(p page) {
	if c.ctx.Err() != nil { // the page may be cut short
		return
	}
	select {
	case c.pages <- p:
	case <-c.ctx.Done():
	}
}

// page returns the next page, or the last one again.
func (cs *cursors) page(ctx context.Context, id int64, serial int) (page, error) {
	cs.mu.Lock()
	c := cs.mu.open[id]
	if c != nil {
		c.expiry.Reset(cursorTimeout)
	}
	cs.mu.Unlock()
	if c == nil {
		return page{}, errNoCursor
	}

	if err := c.turn.LockWithin(ctx); err != nil {
		return page{}, err
	}
	defer c.turn.Unlock()
	if serial == c.serial+1 && !c.last.isLast {
		select {
		case c.last = <-c.pages:
			c.serial++
		case <-c.ctx.Done():
		case <-ctx.Done():
			return page{}, kafka.ContextError(ctx)
		}
	}
	if serial != c.serial {
		return page{}, errNoCursor
	}
	return c.last, nil
}

func (cs *cursors) close(id int64) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.mu.open[id]; c != nil {
		c.stop()
		delete(cs.mu.open, id)
	}
}

func (c *cursor) stop() {
	c.cancel()
	c.expiry.Stop()
}

func (cs *cursors) closeAll() {
	cs.mu.Lock()
	for _, c := range cs.mu.open {
		c.stop()
	}
	cs.mu.open = nil
	cs.mu.Unlock()
	cs.running.Wait()
}
