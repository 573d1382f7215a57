package bound

import (
	"context"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A record passes the gates of its key before those of its queues. So a caller that waits for a key holds no room that another key could
// use.

// AdmitWithKey is Admit for a record with a key, which may be nil. With a Scope, only the first record of each key is checked.
func (c *Caller) AdmitWithKey(ctx context.Context, gates *Set, topic string, key []byte, load Load, scope *Scope) (Ticket, error) {
	if key == nil || !gates.BoundsKeys() {
		t, err := c.Admit(ctx, gates, topic, load, scope)
		if key == nil || err != nil || !gates.BoundsKeys() {
			return t, err
		}
		t.Settle() // a queue in another process has just told of its bound on keys
	}

	held, err := c.passKey(ctx, gates, topic, key, scope)
	if err != nil {
		return Ticket{}, err
	}
	t, err := c.Admit(ctx, gates, topic, load, scope)
	if err != nil {
		held.settle()
		return Ticket{}, err
	}
	t.keys = held
	return t, nil
}

// BoundsKeys reports whether one of the queues has a bound on each key.
func (s *Set) BoundsKeys() bool {
	return slices.ContainsFunc(s.gates, func(g *Gate) bool { return g.config.Keys.IsOn() })
}

// passKey takes a record through the KeyGate of each queue.
func (c *Caller) passKey(ctx context.Context, gates *Set, topic string, key []byte, scope *Scope) (held *heldKey, _ error) {
	hash := HashKey(key)
	// Each of Runnel's own loops carries many keys in order, so it would hold them all up for one.
	isExempt := c.terms.Turns != nil || c.IsExempt(ctx, topic)
	for _, g := range gates.gates {
		if !g.config.Keys.IsOn() {
			continue
		}
		var use *keyUse
		isJudged, err := scope.verdictOnKey(g, hash)
		switch {
		case isExempt || (isJudged && err == nil):
			use = g.config.Keys.force(hash)
			err = nil
		case !isJudged:
			use, err = g.config.Keys.pass(ctx, hash, key, func(ofKey *Gate) error { return c.enterKey(ctx, g, ofKey, topic, scope) })
			scope.noteVerdictOnKey(g, hash, err)
		}
		if errors.Is(err, kafka.ErrFull) {
			g.CountRefused(1)
		}
		if err != nil {
			held.settle()
			return nil, err
		}
		held = &heldKey{use, held}
	}
	return held, nil
}

// enterKey takes a record through the gate of its key in a queue. A transaction that has written to the queue does not wait, since no job
// behind it could start meanwhile.
func (c *Caller) enterKey(ctx context.Context, ofQueue, ofKey *Gate, topic string, scope *Scope) error {
	err := ofKey.try(ctx, 1)
	if !errors.Is(err, kafka.ErrFull) || !c.MayWait(0) || c.mustNotWait() {
		return err
	}
	if scope != nil && scope.IsTxn && scope.hasPassedQueue(ofQueue.config.Queue) {
		return err
	}
	ofQueue.config.Keys.waiting.Add(1)
	defer ofQueue.config.Keys.waiting.Add(-1)
	return c.wait(ctx, ofKey, topic, 1)
}

// heldKey is the part of a Ticket for the keys of its records. It is a list, which may be nil.
type heldKey struct {
	use  *keyUse
	next *heldKey
}

func (h *heldKey) settle() {
	for ; h != nil; h = h.next {
		h.use.settle()
	}
}

// before links a list to the end of h, and returns the whole.
func (h *heldKey) before(rest *heldKey) *heldKey {
	if h == nil {
		return rest
	}
	h.next = h.next.before(rest)
	return h
}

// keyInQueue is what a scope checks once under a bound on keys.
type keyInQueue struct {
	queue string
	hash  int64
}

// verdictOnKey returns the result of the scope's first record with a key at the gate of a queue. s may be nil.
func (s *Scope) verdictOnKey(g *Gate, hash int64) (isJudged bool, _ error) {
	if s == nil {
		return false, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	err, isJudged := s.keys[keyInQueue{g.config.Queue, hash}]
	return isJudged, err
}

func (s *Scope) noteVerdictOnKey(g *Gate, hash int64, err error) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.keys == nil {
		s.keys = map[keyInQueue]error{}
	}
	s.keys[keyInQueue{g.config.Queue, hash}] = err
}
