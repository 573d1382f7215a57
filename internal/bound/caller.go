package bound

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Terms say how one of Runnel's own producers meets bounds. They travel in the context of NewProducer, so that they pass through a
// program's wrappers.
type Terms struct {
	// IsExempt says that the producer writes only work that was accepted before.
	IsExempt bool
	// OwnTopics are exempt: those that the producer's loop reads itself, where it would wait for its own commit, and its dead letters.
	OwnTopics []string
	// Patience limits the wait for room. With 0, only the context of the call does.
	Patience time.Duration
	// Turns, if not nil, learns of the producer's refusals, and lets its records pass when their turn has come.
	Turns *Turns
}

// LoopPatience returns the Patience of a loop whose producer has a TransactionTimeout, which may be 0. A transaction holds up the readers
// of its other topics while it waits, so the loop soon aborts it, and waits for its turn outside of a transaction.
func LoopPatience(txnTimeout time.Duration) time.Duration {
	const longest = 5 * time.Second
	if txnTimeout <= 0 {
		return longest
	}
	return min(longest, txnTimeout/2) // a timeout would hide the refusal
}

type termsKey struct{}

// Mark returns the context for NewProducer.
func (t Terms) Mark(ctx context.Context) context.Context {
	return context.WithValue(ctx, termsKey{}, t)
}

// Exempt returns a context for NewProducer, whose producer no bound refuses.
func Exempt(ctx context.Context) context.Context { return Terms{IsExempt: true}.Mark(ctx) }

// Caller is one producer's side of the bounds. It is safe for concurrent use after Init.
type Caller struct {
	terms       Terms
	failsAtOnce bool
	mustNotWait func() bool
	flush       func()
	// Recheck may be nil, and is set before the first record. It returns an error if a record that waits could only fail, and ErrNotBounded
	// if the queue, which is "" for a topic's own bound, no longer has its topic. No gate learns of such events.
	Recheck func(ctx context.Context, topic, queue string, waited time.Duration) error

	mu struct {
		sync.Mutex
		interruption error
		waits        map[*context.CancelCauseFunc]struct{}
	}
}

// ErrNotBounded ends a wait without a failure; see Caller.Recheck.
var ErrNotBounded = errors.New("the queue has left the topic")

// Init takes the Terms from the context of NewProducer. failsAtOnce is stream.ProducerConfig.FailWhenFull. mustNotWait reports whether the
// calling goroutine runs a callback, which would hold up other callbacks. flush starts to send the buffered records before each wait,
// since they take room that no reader can give back.
func (c *Caller) Init(ctx context.Context, failsAtOnce bool, mustNotWait func() bool, flush func()) {
	c.terms, _ = ctx.Value(termsKey{}).(Terms)
	c.failsAtOnce = failsAtOnce
	c.mustNotWait = mustNotWait
	c.flush = flush
}

// IsExempt reports whether a record must pass any bound, because it is work that was accepted before, or its turn has come. ctx is that
// of its call.
func (c *Caller) IsExempt(ctx context.Context, topic string) bool {
	return c.terms.IsExempt || slices.Contains(c.terms.OwnTopics, topic) || client.IsOfHandler(ctx) || c.terms.Turns.lets(topic)
}

// NoteRefusal tells Terms.Turns that a server has refused a record. ask is Set.AskForTurn at the server's gates of the partition.
func (c *Caller) NoteRefusal(tp kafka.TopicPartition, ask func(context.Context, PlaceID) error) {
	c.terms.Turns.noteRefusal(tp.Topic, line{partition: tp.Partition}, ask)
}

// MayWait reports whether a record that has waited so long for room may wait longer.
func (c *Caller) MayWait(waited time.Duration) bool {
	return !c.failsAtOnce && (c.terms.Patience == 0 || waited < c.terms.Patience)
}

// Interrupt ends all current and later waits with err, until Resume. kafka.ErrClosed is for good.
func (c *Caller) Interrupt(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.interruption == nil || errors.Is(err, kafka.ErrClosed) {
		c.mu.interruption = err
	}
	for cancel := range c.mu.waits {
		(*cancel)(interrupted{err})
	}
}

// Resume undoes Interrupt(err), unless there was an interruption with another error.
func (c *Caller) Resume(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.interruption == err {
		c.mu.interruption = nil
	}
}

// interrupted is the cause with which Interrupt ends a wait.
type interrupted struct{ error }

// Admit takes one record of a topic through its gates, and waits for room if it may. With a Scope, only the scope's first record is
// checked, and the others share its result. The caller must settle the ticket.
//
// Errors: a *kafka.FullError, together with the error of ctx if that has ended the wait; the error of Interrupt; that of a measurement.
func (c *Caller) Admit(ctx context.Context, gates *Set, topic string, load Load, scope *Scope) (Ticket, error) {
	if scope == nil {
		t, _, err := c.check(ctx, gates, topic, load, nil)
		return t, err
	}
	v, isFirst := scope.verdictFor(topic, gates)
	if isFirst {
		defer close(v.known)
		t, refuser, err := c.check(ctx, gates, topic, load, scope)
		v.refuser, v.err = refuser, err
		if err == nil {
			scope.notePassed(v, gates)
		}
		return t, err
	}

	if scope.lastPassed.Load() != v {
		if err := chans.Await(ctx, v.known); err != nil {
			return Ticket{}, err
		}
		if v.refuser != nil {
			v.refuser.CountRefused(load.Records)
		}
		if v.err != nil {
			return Ticket{}, v.err
		}
		scope.lastPassed.Store(v)
	}
	return gates.Force(load), nil
}

func (c *Caller) check(ctx context.Context, gates *Set, topic string, load Load, scope *Scope) (_ Ticket, refuser *Gate, _ error) {
	if t, ok := gates.Take(load); ok {
		return t, nil, nil
	}
	if c.IsExempt(ctx, topic) {
		return gates.Force(load), nil, nil
	}
	t, refuser, err := gates.pass(load, func(g *Gate, amount int64) error {
		if scope != nil && scope.hasPassedQueue(g.config.Queue) { // by another of its topics
			g.admitted.Add(amount)
			return nil
		}
		err := g.try(ctx, amount)
		if !errors.Is(err, kafka.ErrFull) || !c.MayWait(0) || c.mustNotWait() {
			return err
		}
		return c.wait(ctx, g, topic, amount)
	})
	if refuser != nil && c.terms.Turns != nil {
		c.terms.Turns.noteRefusal(topic, line{gates: gates}, c.askerAt(gates, topic, refuser.config.Queue))
	}
	return t, refuser, err
}

// askerAt returns the function with which Turns asks at gates that have refused a record.
func (c *Caller) askerAt(gates *Set, topic, queue string) func(context.Context, PlaceID) error {
	return func(ctx context.Context, id PlaceID) error {
		if c.Recheck != nil {
			// The producer's other errors are about a transaction that has begun since.
			if err := c.Recheck(ctx, topic, queue, 0); errors.Is(err, kafka.ErrUnknownTopic) || errors.Is(err, ErrNotBounded) {
				return err
			}
		}
		return gates.AskForTurn(ctx, id)
	}
}

// wait waits at a gate until there is room, ctx or the producer's patience ends, Interrupt is called, or Recheck objects.
func (c *Caller) wait(ctx context.Context, g *Gate, topic string, amount int64) error {
	limited, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if c.terms.Patience > 0 {
		defer time.AfterFunc(c.terms.Patience, func() { cancel(nil) }).Stop()
	}
	c.addWait(&cancel)
	defer c.removeWait(&cancel)

	c.flush()
	began := time.Now()
	err := g.wait(limited, amount, func() error {
		if c.Recheck == nil {
			return nil
		}
		return c.Recheck(limited, topic, g.config.Queue, time.Since(began))
	})
	if errors.Is(err, ErrNotBounded) {
		g.admitted.Add(amount)
		return nil
	}
	if !errors.Is(err, kafka.ErrFull) {
		return err
	}
	if cause, ok := context.Cause(limited).(interrupted); ok {
		return cause.error
	}
	return AfterWait(ctx, err)
}

// AfterWait returns the error of a record that has waited for room in vain. If ctx has ended, the result matches that error too.
func AfterWait(ctx context.Context, full error) error {
	if ctx.Err() == nil {
		return full
	}
	return fmt.Errorf("%w: %w", kafka.ContextError(ctx), full)
}

func (c *Caller) addWait(cancel *context.CancelCauseFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.interruption != nil {
		(*cancel)(interrupted{c.mu.interruption})
	}
	if c.mu.waits == nil {
		c.mu.waits = map[*context.CancelCauseFunc]struct{}{}
	}
	c.mu.waits[cancel] = struct{}{}
}

func (c *Caller) removeWait(cancel *context.CancelCauseFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.waits, cancel)
}
