package cache

import (
	"cmp"
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
)

func (c *pebbleCache) Get(key string) (value []byte, _ error) {
	err := c.use(func() error {
		c.mu.Lock()
		changes := c.mu.buffer
		c.mu.Unlock()
		if latest, isChanged := changes.get(key); isChanged {
			value = latest
			return nil
		}
		c.countRead()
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

func (c *pebbleCache) Scan(span Span, limit int) (pairs []Pair, rest Span, _ error) {
	s, err := c.Snapshot()
	if err != nil {
		return nil, rest, err
	}
	defer s.Close()
	return s.Scan(span, limit)
}

// snapshot implements Snapshot with a pebble iterator, which keeps its files. A real pebble snapshot would make compactions copy
// old values into new files, where Purge could not tell them from live values.
type snapshot struct {
	cache     *pebbleCache
	iterator  *pebble.Iterator
	buffer    buffer
	flushes   int64 // of the cache, at the time of the snapshot
	gaps      gaps
	scanner   scanner
	resumesAt Span // a Scan of this span continues the last one, without a seek
	steps     int  // counts the keys that its reads have met
}

func (c *pebbleCache) Snapshot() (Snapshot, error) {
	s := &snapshot{cache: c}
	s.scanner.snapshot = s
	err := c.use(func() (err error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		// By default pebble takes each key for present, and skips the filters of the last level.
		if s.iterator, err = c.db.NewIter(&pebble.IterOptions{UseL6Filters: true, SkipPoint: s.countStep}); err != nil {
			return err
		}
		s.buffer = c.mu.buffer
		s.flushes = c.mu.flushes
		s.gaps = gaps{c.mu.gaps.clone()}
		c.mu.snapshots[s] = struct{}{}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// countStep is called by pebble for each key that it meets, also for a deleted one.
func (s *snapshot) countStep([]byte) (isSkipped bool) {
	s.steps++
	return false
}

func (s *snapshot) Get(key string) (value []byte, _ error) {
	err := s.cache.use(func() error {
		if latest, isChanged := s.buffer.get(key); isChanged {
			value = latest
			return nil
		}
		s.cache.countRead()
		s.resumesAt = Span{}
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
		s.cache.countRead()
		pairs, rest, err = s.scan(span, limit)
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
	firstScan   = 2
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
