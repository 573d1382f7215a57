// Package callctx makes a context for each of many calls. Each context ends with its parent, or earlier if its own call is cancelled.
//
// context.WithCancel does that too, but the parent keeps such a context in memory until it is cancelled. The contexts of this
// package never have to be cancelled, so a call may start work that outlasts it. The parent keeps only what still waits for one
// of them.
package callctx

import (
	"cmp"
	"context"
	"slices"
	"sync"
)

// Source makes the contexts below one parent. Its methods and those of its contexts are safe for concurrent use.
type Source struct {
	parent context.Context
	mu     struct {
		sync.Mutex // also held to close a channel
		channels   []weakChannel
		pruneAt    int // the length of channels at which the collected ones are removed
	}
}

// NewSource returns a source of contexts that end with parent.
func NewSource(parent context.Context) *Source {
	s := &Source{parent: parent}
	context.AfterFunc(parent, s.closeAll)
	return s
}

// New returns a context, and a function that cancels only that context. The function need not be called.
func (s *Source) New() (context.Context, context.CancelCauseFunc) {
	own, cancel := context.WithCancelCause(context.WithoutCancel(s.parent))
	c := &callContext{Context: s.parent, source: s, own: own, done: make(chan struct{})}
	s.add(c.done)
	return c, func(cause error) {
		if s.parent.Err() == nil { // the first error stays
			cancel(cause)
		}
		s.close(c.done)
	}
}

func (s *Source) add(done chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.channels) >= s.mu.pruneAt {
		s.mu.channels = slices.DeleteFunc(s.mu.channels, func(w weakChannel) bool { return w.value() == nil })
		s.mu.pruneAt = 2 * len(s.mu.channels)
	}
	s.mu.channels = append(s.mu.channels, makeWeak(done))
}

// closeAll ends the contexts that something still refers to.
func (s *Source) closeAll() {
	s.mu.Lock()
	channels := s.mu.channels
	s.mu.channels = nil
	s.mu.Unlock()
	for _, done := range makeStrong(channels) {
		s.close(done)
	}
}

// close closes a channel unless that has been done.
func (s *Source) close(done chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-done:
	default:
		close(done)
	}
}

type callContext struct {
	context.Context // the parent
	source          *Source
	own             context.Context // has the parent's values, and ends only with this call
	done            chan struct{}
}

// Err implements context.Context. If the context has ended, it also closes the channel of Done, since closeAll runs a little
// after the parent ends.
func (c *callContext) Err() error {
	err := cmp.Or(c.own.Err(), c.Context.Err())
	if err != nil {
		c.source.close(c.done)
	}
	return err
}

func (c *callContext) Done() <-chan struct{} {
	_ = c.Err()
	return c.done
}

// Value implements context.Context. Once the call is cancelled, it asks the call's own context, so that context.Cause finds the
// call's cause.
func (c *callContext) Value(key any) any {
	if c.own.Err() != nil {
		return c.own.Value(key)
	}
	return c.Context.Value(key)
}

// AfterFunc runs f once the context has ended. Package context uses it to attach derived contexts and functions. The parent keeps
// f until it runs or is stopped.
func (c *callContext) AfterFunc(f func()) (stop func() bool) {
	either, cancel := context.WithCancel(c.Context)
	stopOwn := context.AfterFunc(c.own, cancel)
	stopF := context.AfterFunc(either, f)
	return func() bool {
		isStopped := stopF()
		stopOwn()
		cancel()
		return isStopped
	}
}
