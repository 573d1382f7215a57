package cache

import (
	"cmp"
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
)

// scanBytes ends a Scan before its limit, so that large values take little memory.
const scanBytes = 1 << 20

func (c *pebbleCache) Get(key string) (value []byte, _ error) {
	err := c.use(func() error {
		stored, closer, err := c.db.Get([]byte(key))
		if errors.Is(err, pebble.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		value = append([]byte{}, stored...)
		return closer.Close()
	})
	return value, err
}

func (c *pebbleCache) Scan(s Span, limit int) (pairs []Pair, rest Span, _ error) {
	err := c.use(func() error {
		iterator, err := c.db.NewIter(nil)
		if err != nil {
			return err
		}
		pairs, rest, err = scan(iterator, s, limit)
		return errors.Join(err, iterator.Close())
	})
	return pairs, rest, err
}

func scan(iterator *pebble.Iterator, s Span, limit int) (pairs []Pair, rest Span, _ error) {
	if s.IsEmpty() {
		return nil, Span{}, nil
	}
	iterator.SetBounds([]byte(s.From), []byte(s.To))
	first, next := iterator.First, iterator.Next
	if s.IsBackward {
		first, next = iterator.Last, iterator.Prev
	}

	size := 0
	for isValid := first(); isValid; isValid = next() {
		value, err := iterator.ValueAndErr()
		if err != nil {
			return nil, Span{}, err
		}
		pair := Pair{string(iterator.Key()), append([]byte{}, value...)}
		pairs = append(pairs, pair)
		size += len(pair.Key) + len(pair.Value)
		if len(pairs) == limit || size >= scanBytes {
			return pairs, s.After(pair.Key), nil
		}
	}
	return pairs, Span{}, iterator.Error()
}

// snapshot implements Snapshot with a pebble iterator, which keeps its files. A real pebble snapshot would make compactions copy
// old values into new files, where Purge could not tell them from live values.
type snapshot struct {
	cache    *pebbleCache
	iterator *pebble.Iterator
}

func (c *pebbleCache) Snapshot() (Snapshot, error) {
	s := &snapshot{cache: c}
	err := c.use(func() (err error) {
		// By default pebble takes each key for present, and skips the filters of the last level.
		if s.iterator, err = c.db.NewIter(&pebble.IterOptions{UseL6Filters: true}); err != nil {
			return err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.snapshots[s] = struct{}{}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (s *snapshot) Get(key string) (value []byte, _ error) {
	err := s.cache.use(func() error {
		s.iterator.SetBounds(nil, nil)
		if !s.iterator.SeekPrefixGE([]byte(key)) { // the prefix is the whole key, so the filters are used
			return s.iterator.Error()
		}
		stored, err := s.iterator.ValueAndErr()
		value = append([]byte{}, stored...)
		return err
	})
	return value, err
}

func (s *snapshot) Scan(span Span, limit int) (pairs []Pair, rest Span, _ error) {
	err := s.cache.use(func() (err error) {
		pairs, rest, err = scan(s.iterator, span, limit)
		return err
	})
	return pairs, rest, err
}

func (s *snapshot) Close() {
	c := s.cache
	c.inUse.RLock()
	defer c.inUse.RUnlock()
	c.mu.Lock()
	_, isOpen := c.mu.snapshots[s]
	delete(c.mu.snapshots, s)
	c.mu.Unlock()
	if isOpen {
		_ = s.iterator.Close() // the read that met an error has reported it
	}
}

// The number of pairs that Each reads at a time. It begins low, because many loops want only the first pair.
const (
	firstScan   = 4
	longestScan = 1024
)

// Each visits the pairs of a span until visit returns false. It holds nothing while visit runs, which may therefore read and write.
func Each(r Reader, s Span, visit func(Pair) bool) error {
	for limit := firstScan; !s.IsEmpty(); limit = min(4*limit, longestScan) {
		pairs, rest, err := r.Scan(s, limit)
		if err != nil {
			return err
		}
		for _, pair := range pairs {
			if !visit(pair) {
				return nil
			}
		}
		s = rest
	}
	return nil
}

// Visit is Each for a visit that can fail, or take long.
func Visit(ctx context.Context, r Reader, s Span, visit func(Pair) error) error {
	var stopped error
	err := Each(r, s, func(pair Pair) bool {
		if stopped = ctx.Err(); stopped == nil {
			stopped = visit(pair)
		}
		return stopped == nil
	})
	return cmp.Or(err, stopped)
}

// First returns the first key of a span, or "".
func First(r Reader, s Span) (key string, _ error) {
	err := Each(r, s, func(pair Pair) bool {
		key = pair.Key
		return false
	})
	return key, err
}
