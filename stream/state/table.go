package state

import (
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Table holds a value for each key, sorted by key (Kafka's KeyValueStore). A key may hold any bytes.
type Table[V any] struct {
	// Name has 1 to 255 bytes. Tables, windows and timers each have their own names.
	Name string
	// Keep is how long a key stays after its last Put; 0: for ever. After the Put of a handler, it counts by the processor's clock,
	// rounded up to a whole second. After that of an Update, it counts by the wall clock, and a View goes by that alone. Handlers and
	// Update then see the key until the next whole second, and until the input that was stored by then has been handled. A change of Keep
	// applies to the keys that are written after it.
	Keep time.Duration
	// WallClock makes Keep count by the wall clock alone after any Put, to the millisecond, as for a login code. No read returns
	// a key after that, wherever the processor's clock is. A change applies to the keys that are written after it.
	WallClock bool
	// Codec encodes the values; nil: JSON. See Values in the package's doc.
	Codec stream.Codec[V]
}

func (t Table[V]) store() store[V] { return stateStore(form.KindTable, t.Name, t.Codec) }

// Get returns the value of a key, and whether it has one. The value is the caller's own, so changing it needs a Put.
func (t Table[V]) Get(r Reader, key string) (value V, ok bool) {
	entry, ok := r.reading().Get(form.KindTable, t.Name, key)
	if !ok {
		return value, false
	}
	return t.store().decode(r.reading(), key, entry.Value)
}

// Put sets the value of a key. It does not keep value.
func (t Table[V]) Put(tx *Tx, key string, value V) {
	if encoded, ok := t.store().encode(tx.call, value); ok {
		tx.call.Put(t.Name, key, t.Keep, t.WallClock, encoded)
	}
}

// Delete removes a key, which may be missing.
func (t Table[V]) Delete(tx *Tx, key string) { tx.call.Delete(form.KindTable, t.Name, key) }

// Scan yields the keys of a range with their values. The loop may change the table, and may or may not get the keys that it adds.
func (t Table[V]) Scan(r Reader, keys Range) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		r.reading().Each(form.KindTable, t.Name, keys.span(), func(key string, entry form.Entry) bool {
			value, ok := t.store().decode(r.reading(), key, entry.Value)
			return ok && yield(key, value)
		})
	}
}
