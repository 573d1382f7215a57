package keeper

import (
	"context"
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A connection carries many calls at a time, each under an id, and its replies come in any order. This file has both of its ends.
// The carrier, which is a TCP connection or a pair of topics, only frames the messages and notices silence.

// Carrier sends the messages of a Caller.
type Carrier interface {
	// SendCall hands a request to the connection. After an error the keeper has not got it.
	SendCall(ctx context.Context, id int32, request []byte) error
	// SendCancel asks the keeper to end a call. It does not block.
	SendCancel(id int32)
}

// Caller is the client's end of a connection. It implements Transport, and is safe for concurrent use.
type Caller struct {
	// Ctx ends with the connection, and its cause says why. Fail ends it.
	Ctx  context.Context
	Fail context.CancelCauseFunc

	carrier Carrier
	mu      struct {
		sync.Mutex
		lastID  int32
		waiting map[int32]chan answer
		onDelay map[int32]func() // of the waiting calls that have one; see delayKey
	}
}

type answer struct {
	reply []byte
	err   error
}

// NewCaller returns a connection that ends with ctx at the latest.
func NewCaller(ctx context.Context, carrier Carrier) *Caller {
	c := &Caller{carrier: carrier}
	c.Ctx, c.Fail = context.WithCancelCause(ctx)
	c.mu.waiting = map[int32]chan answer{}
	c.mu.onDelay = map[int32]func(){}
	return c
}

// Call implements Transport.
func (c *Caller) Call(ctx context.Context, request []byte) ([]byte, error) {
	id, answers := c.expect(delayHookOf(ctx))
	defer c.forget(id)
	if err := c.carrier.SendCall(ctx, id, request); err != nil {
		return nil, err
	}
	select {
	case a := <-answers:
		return a.reply, a.err
	case <-c.Ctx.Done():
		if len(answers) > 0 { // it has come just before the end
			a := <-answers
			return a.reply, a.err
		}
		return nil, kafka.OutcomeUnknown(c.Lost())
	case <-ctx.Done():
		c.carrier.SendCancel(id)
		return nil, kafka.OutcomeUnknown(kafka.ContextError(ctx))
	}
}

// Answer delivers the results of a call, if the call is still waiting for them.
func (c *Caller) Answer(id int32, reply []byte, err error) {
	if answers := c.forget(id); answers != nil {
		answers <- answer{reply, err}
	}
}

// NoteDelay tells the waiting calls that a message is arriving slowly. The carrier repeats that while it lasts.
func (c *Caller) NoteDelay() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, onDelay := range c.mu.onDelay {
		onDelay()
	}
}

// Lost returns the error of a call on a connection that has ended.
func (c *Caller) Lost() error {
	cause := context.Cause(c.Ctx)
	if cause == kafka.ErrClosed {
		return cause
	}
	return fmt.Errorf("%w: %v", ErrAway, cause)
}

// expect returns a free id, and where its answer will arrive. The id 0 is left to the carrier.
func (c *Caller) expect(onDelay func()) (id int32, answers chan answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.lastID++
	for c.mu.lastID == 0 || c.mu.waiting[c.mu.lastID] != nil {
		c.mu.lastID++
	}
	answers = make(chan answer, 1)
	c.mu.waiting[c.mu.lastID] = answers
	if onDelay != nil {
		c.mu.onDelay[c.mu.lastID] = onDelay
	}
	return c.mu.lastID, answers
}

func (c *Caller) forget(id int32) chan answer {
	c.mu.Lock()
	defer c.mu.Unlock()
	answers := c.mu.waiting[id]
	delete(c.mu.waiting, id)
	delete(c.mu.onDelay, id)
	return answers
}

// Callee is the keeper's end of a connection: the calls that run. The zero value is ready, and it is safe for concurrent use.
type Callee struct {
	cancels sync.Map // from an id to its *context.CancelFunc
}

// Begin registers a call and returns its context, which ends with the connection's context or at Cancel. Call end when the call
// has finished.
func (c *Callee) Begin(connection context.Context, id int64) (ctx context.Context, end func()) {
	ctx, cancel := context.WithCancel(connection)
	c.cancels.Store(id, &cancel)
	return ctx, func() {
		cancel()
		c.cancels.CompareAndDelete(id, &cancel)
	}
}

// Cancel ends the context of a call, if the call is running.
func (c *Callee) Cancel(id int64) {
	if cancel, ok := c.cancels.Load(id); ok {
		(*cancel.(*context.CancelFunc))()
	}
}

// IsRunning reports whether a call has this id.
func (c *Callee) IsRunning(id int64) bool {
	_, ok := c.cancels.Load(id)
	return ok
}
