package state

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Timer has at most one timer for each key, which fires once when the processor's clock reaches its time plus Grace. Use struct{} if
// it needs no value.
type Timer[V any] struct {
	// Name has 1 to 255 bytes.
	Name string
	// Codec encodes the values; nil: JSON.
	Codec stream.Codec[V]
	// Grace is how long after its time a timer fires, so that records that are out of order by up to Grace can still stop it. Records
	// from after its time then come first too, so compare their Time with Due.At. It is whole milliseconds, and a change also applies to
	// the timers that are set.
	Grace time.Duration
}

// Due is the timer of a key.
type Due[V any] struct {
	Key   string
	At    time.Time // in UTC, rounded up to a millisecond
	Value V
}

func (t Timer[V]) store() store[V] { return stateStore(form.KindTimer, t.Name, t.Codec) }

// Set starts the timer of a key, in place of an earlier one. If the clock has passed its time and Grace, it fires before the next record.
func (t Timer[V]) Set(tx *Tx, key string, at time.Time, value V) {
	if encoded, ok := t.store().encode(tx.call, value); ok {
		tx.call.Set(t.Name, key, at, encoded)
	}
}

// Stop removes the timer of a key, which may have none.
func (t Timer[V]) Stop(tx *Tx, key string) { tx.call.Delete(form.KindTimer, t.Name, key) }

// Get returns the timer of a key, and whether it has one.
func (t Timer[V]) Get(r Reader, key string) (due Due[V], ok bool) {
	entry, ok := r.reading().Get(form.KindTimer, t.Name, key)
	if !ok {
		return due, false
	}
	value, ok := t.store().decode(r.reading(), key, entry.Value)
	if !ok {
		return due, false
	}
	return Due[V]{key, time.UnixMilli(entry.Due).UTC(), value}, true
}

// Handle says what to do when a timer fires. The timer is gone by then, so fn may set the next. Call Handle before Run, once for a name.
// Timers whose name has no handler are kept until a handler is registered.
func (t Timer[V]) Handle(p *Processor, fn func(ctx context.Context, tx *Tx, due Due[V]) error) {
	if fn == nil {
		p.inner.Refuse(fault.Invalid("the handler of timer %q is nil", t.Name))
		return
	}
	t.handle(p, t.store().fields(), fn)
}

// handle is Handle for timers that stand for values with these fields.
func (t Timer[V]) handle(p *Processor, fields exactjson.Names, fn func(ctx context.Context, tx *Tx, due Due[V]) error) {
	handled := tables.Handled{Kind: form.KindTimer, Name: t.Name, Grace: t.Grace, Fields: fields}
	p.inner.HandleDue(handled, func(ctx context.Context, c *owner.Call, due tables.Due) error {
		value, ok := t.store().decode(&c.Reading, due.Key, due.Value)
		if !ok {
			return nil // the call has failed
		}
		return fn(ctx, &Tx{c}, Due[V]{due.Key, due.End, value})
	})
}
