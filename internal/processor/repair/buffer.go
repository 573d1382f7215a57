package repair

import (
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// buffer collects the changes of a cache, which takes them faster in large batches.
type buffer struct {
	cache    cache.Cache
	snapshot cache.Snapshot // nil until has needs one
	pending  map[string][]byte
	bytes    int
}

func newBuffer(c cache.Cache) *buffer { return &buffer{cache: c, pending: map[string][]byte{}} }

// set gives a key a value, or deletes it if that is nil. It retains value.
func (b *buffer) set(key string, value []byte) error {
	b.pending[key] = value
	b.bytes += cache.PairSize(key, value)
	if b.bytes < b.cache.Budget().Share(form.MaxBatchBytes) {
		return nil
	}
	return b.flush()
}

func (b *buffer) has(key string) (_ bool, err error) {
	if value, isPending := b.pending[key]; isPending {
		return value != nil, nil
	}
	if b.snapshot == nil {
		if b.snapshot, err = b.cache.Snapshot(); err != nil {
			return false, err
		}
	}
	value, err := b.snapshot.Get(key)
	return value != nil, err
}

func (b *buffer) flush() error {
	changes := new(cache.Batch)
	for key, value := range b.pending {
		changes.Set(key, value)
	}
	clear(b.pending)
	b.bytes = 0
	if b.snapshot != nil {
		b.snapshot.Close()
		b.snapshot = nil
	}
	return b.cache.Apply(changes)
}
