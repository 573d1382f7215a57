package client

import (
	"context"
	"iter"
	"math"
	"math/rand/v2"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Reports holds the figures that the relays of outboxes report to their client, for its metrics. M is stream.OutboxMetrics, which
// this package cannot import. The zero value is empty. It is safe for concurrent use.
type Reports[M any] struct {
	mu     sync.Mutex
	id     int64
	byName map[string]report[M]
}

type report[M any] struct {
	relay    int64
	isLeader bool
	figures  M
	find     RowFinder
}

// RowFinder yields the rows of an outbox that have not been sent, and whose job's id begins with the text, or whose key that is.
type RowFinder func(ctx context.Context, text string) iter.Seq2[UnsentRow, error]

// UnsentRow is a row of an outbox that is pending, or has failed.
type UnsentRow struct {
	ID         int64
	Topic      string
	Key, Value []byte
	Headers    []kafka.Header
	Failure    string // "": it is pending
}

// ClientID returns a random positive number that stays the same while the client is open.
func (r *Reports[M]) ClientID() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.id == 0 {
		r.id = 1 + rand.Int64N(math.MaxInt64)
	}
	return r.id
}

// Set stores the figures of a relay. If several relays have the same name, the leader's figures are kept.
func (r *Reports[M]) Set(name string, relay int64, isLeader bool, figures M, find RowFinder) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if last := r.byName[name]; last.isLeader && last.relay != relay && !isLeader {
		return
	}
	if r.byName == nil {
		r.byName = map[string]report[M]{}
	}
	r.byName[name] = report[M]{relay, isLeader, figures, find}
}

// Delete removes the figures of a relay.
func (r *Reports[M]) Delete(name string, relay int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byName[name].relay == relay {
		delete(r.byName, name)
	}
}

// All returns the figures by name, or nil if there are none.
func (r *Reports[M]) All() map[string]M {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.byName) == 0 {
		return nil
	}
	all := make(map[string]M, len(r.byName))
	for name, last := range r.byName {
		all[name] = last.figures
	}
	return all
}

// Finders returns the means to search each outbox, by name.
func (r *Reports[M]) Finders() map[string]RowFinder {
	r.mu.Lock()
	defer r.mu.Unlock()
	finders := make(map[string]RowFinder, len(r.byName))
	for name, last := range r.byName {
		finders[name] = last.find
	}
	return finders
}
