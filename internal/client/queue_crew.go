package client

import (
	"context"
	"sync"
	"sync/atomic"
)

// maxAside bounds the handlers of one Run that stand aside. Each keeps a goroutine and its job in memory.
const maxAside = 1000

// crew keeps the number of running handlers within Workers, while some stand aside for others.
type crew struct {
	turns      chan struct{} // a running handler has one
	hire       func()        // starts another worker
	isStopping atomic.Bool

	mu struct {
		sync.Mutex
		aside  int // handlers
		extras int // workers beyond Workers
	}
}

// shift is the part of one handler in a crew. crew.mu guards it.
type shift struct {
	crew     *crew
	waits    int // of the handler's goroutines
	lostTurn bool
	isOver   bool
}

func (c *crew) beginShift() shift {
	c.turns <- struct{}{}
	return shift{crew: c}
}

// standAside reports whether it could.
func (s *shift) standAside() bool {
	c := s.crew
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.isOver || s.waits == 0 && c.mu.aside >= maxAside {
		return false
	}
	s.waits++
	if s.waits == 1 {
		c.mu.aside++
	}
	if !s.lostTurn {
		s.lostTurn = true
		<-c.turns
	}
	if c.mu.extras < c.mu.aside {
		c.mu.extras++
		c.hire()
	}
	return true
}

func (s *shift) resume(ctx context.Context) {
	c := s.crew
	hasTurn := false
	select {
	case c.turns <- struct{}{}:
		hasTurn = true
	case <-ctx.Done():
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	s.waits--
	if s.waits == 0 {
		c.mu.aside--
	}
	switch {
	case hasTurn && s.lostTurn && !s.isOver:
		s.lostTurn = false
	case hasTurn:
		<-c.turns
	}
}

// end follows the handler. It reports whether the crew has a worker too many, which then leaves.
func (s *shift) end() (isSurplus bool) {
	c := s.crew
	c.mu.Lock()
	defer c.mu.Unlock()
	s.isOver = true
	if !s.lostTurn {
		<-c.turns
	}
	if c.mu.extras <= c.mu.aside {
		return false
	}
	c.mu.extras--
	return true
}
