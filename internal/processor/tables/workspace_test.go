package tables

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var errRead = errors.New("the read has failed")

// rig is a State on a cache that counts its reads, and can fail one.
type rig struct {
	*testing.T
	*State
	cache  countingCache
	digest form.Digest
	sealed *cache.Batch // not applied yet
}

type countingCache struct {
	cache.Cache
	reads, pairs int
	failsAt      int // the number of a read
}

type countingSnapshot struct {
	cache.Snapshot
	of *countingCache
}

func (c *countingCache) Snapshot() (cache.Snapshot, error) {
	s, err := c.Cache.Snapshot()
	return countingSnapshot{s, c}, err
}

func (c *countingCache) countRead() (fails bool) {
	c.reads++
	return c.reads == c.failsAt
}

func (s countingSnapshot) Get(key string) ([]byte, error) {
	if s.of.countRead() {
		return nil, errRead
	}
	return s.Snapshot.Get(key)
}

func (s countingSnapshot) Scan(span cache.Span, limit int) ([]cache.Pair, cache.Span, error) {
	if s.of.countRead() {
		return nil, cache.Span{}, errRead
	}
	pairs, rest, err := s.Snapshot.Scan(span, limit)
	s.of.pairs += len(pairs)
	return pairs, rest, err
}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, sealed: new(cache.Batch)}
	r.cache.Cache = kit.Must(cache.Open(vfs.NewMemory(), "/cache", 0))(t)
	t.Cleanup(r.cache.Close)
	r.open()
	return r
}

func (r *rig) open() {
	schema := &Schema{Logger: slog.New(slog.DiscardHandler), Handled: []Handled{{Kind: form.KindTimer, Name: "t"}}}
	schema.WarnOnce = func(string, string, ...any) {}
	r.State = kit.Must(New(schema, &r.cache, r.digest, nil))(r)
	r.cache.reads = 0
	r.cache.pairs = 0
}

func (r *rig) call(fn func(c *Writing)) {
	c := r.Begin(0, form.None)
	fn(&c)
	kit.Check(r, c.Reading.Err())
	c.Keep()
}

// apply gives the cache the sealed batch.
func (r *rig) apply() {
	kit.Check(r, r.cache.Apply(r.sealed))
	r.sealed = new(cache.Batch)
}

func (r *rig) seal() {
	r.apply()
	r.Rest()
	r.sealed, r.digest = r.Seal().Records(r.digest)
}

func (r *rig) restart() {
	r.seal()
	r.apply()
	r.open()
}

func keyOf(n int) string { return fmt.Sprintf("%07d", n) }

func put(c *Writing, n int) { c.Put("t", keyOf(n), 0, false, []byte("v")) }

func (r *rig) fill(keys int) {
	for n := range keys {
		r.call(func(c *Writing) { put(c, 2*n) })
	}
	r.restart()
}

// timers is a model of the timers with the name "t". It maps their keys to their times.
type timers map[string]int64

func (want timers) useAtRandom(t *testing.T, c *Writing, random *rand.Rand) {
	const keys = 400
	key := keyOf(random.IntN(keys))
	switch random.IntN(6) {
	case 0:
		c.Delete(form.KindTimer, "t", key)
		delete(want, key)
	case 1:
		entry, ok := c.Reading.Get(form.KindTimer, "t", key)
		kit.Eq(t, key, ok && entry.Due == want[key], want[key] != 0)
	case 2:
		span := cache.Span{From: key, To: keyOf(random.IntN(2 * keys)), IsBackward: random.IntN(2) == 0}
		inSpan := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(key string) bool { return !span.Contains(key) })
		if span.IsBackward {
			slices.Reverse(inSpan)
		}
		var got []string
		limit := 1 << random.IntN(6)
		c.Reading.Each(form.KindTimer, "t", span, func(key string, e form.Entry) bool {
			kit.Eq(t, key, e.Due, want[key])
			got = append(got, key)
			return len(got) < limit
		})
		kit.Eq(t, fmt.Sprint(span), fmt.Sprint(got), fmt.Sprint(inSpan[:min(limit, len(inSpan))]))
	default:
		want[key] = 1 + random.Int64N(20)
		c.Set("t", key, form.Time(want[key]), nil)
	}
}

// fireFirst checks which timer is next, and removes it.
func (want timers) fireFirst(r *rig) {
	for {
		next, _, err := r.Next(true)
		kit.Check(r, err)
		kit.Eq(r, "none is due", next.At == form.Never, len(want) == 0)
		if len(want) == 0 {
			return
		}
		if due := kit.Must(r.Take(next))(r); due != nil {
			first := slices.MinFunc(slices.Sorted(maps.Keys(want)), func(a, b string) int { return cmp.Compare(want[a], want[b]) })
			kit.Eq(r, "the first", due.Due.Key, first)
			r.call(func(c *Writing) { c.Remove(due) })
			delete(want, first)
			return
		}
	}
}

// checkStored checks that the cache has its digest, and exactly the due keys of its entries. It returns the time of the last.
func (r *rig) checkStored() (last int64) {
	var digest form.Digest
	var got, want []string
	last = form.None
	kit.Check(r, cache.Each(r.cache.Cache, cache.Span{From: entryKeys.From, To: form.Kinds.Prefix()}, func(p cache.Pair) bool {
		digest.Add(p.Key, p.Value)
		if form.KindOf(p.Key) == form.KindDueKey {
			got = append(got, p.Key)
			return true
		}
		at := kit.Must(form.ParseEntry(p.Value))(r).Listed
		want = append(want, form.DueKey(form.ListOf(p.Key, false), p.Key, at))
		last = max(last, at)
		return true
	}))
	slices.Sort(want)
	kit.Eq(r, "due keys", got, want)
	kit.Eq(r, "digest", r.digest, digest)
	return last
}

// Calls see what a map would have, through rollbacks, evictions and new filters, and whenever the cache gets a batch.
func TestStateMatchesAMap(t *testing.T) {
	kit.EachSeed(t, kit.Size(6, 300), func(t *testing.T, random *rand.Rand) {
		r := newRig(t)
		want := timers{}
		for range 1500 {
			switch step := random.IntN(100); {
			case step < 45:
				c, changed := r.Begin(0, form.None), maps.Clone(want)
				for range random.IntN(12) {
					changed.useAtRandom(t, &c, random)
				}
				kit.Check(t, c.Reading.Err())
				if step < 10 {
					c.RollBack()
				} else {
					c.Keep()
					want = changed
				}
			case step < 75:
				want.fireFirst(r)
			case step < 85:
				r.seal()
			case step < 90:
				r.apply()
			case step < 94:
				r.Rest()
			case step < 97:
				r.work.maxBytes = 1 << (8 + random.IntN(10))
				r.work.evictAt = 0
			case step < 99:
				r.work.filter.room = 0
			default:
				last := kit.Must(r.LastDue())(t)
				r.restart()
				kit.Eq(t, "the last due", last, r.checkStored())
			}
		}
	})
}

// A queue reads each stored key about once, however many it has deleted. A short one keeps few slots.
func TestQueueInATable(t *testing.T) {
	const records = 6000
	for _, length := range []int{100, records} {
		r := newRig(t)
		r.fill(length)
		for n := range records {
			r.call(func(c *Writing) {
				put(c, 2*(length+n))
				c.Reading.Each(form.KindTable, "t", cache.Span{}, func(key string, _ form.Entry) bool {
					kit.Eq(t, "the oldest", key, keyOf(2*n))
					c.Delete(form.KindTable, "t", key)
					return false
				})
			})
			if n%2000 == 1999 {
				r.seal()
			}
		}
		if r.cache.pairs > 3*length || r.work.slots.count > 2*length+leastAbsent {
			t.Errorf("a queue of %d has read %d pairs, and has %d slots", length, r.cache.pairs, r.work.slots.count)
		}
	}
}

// A busy session is found in memory, from one batch to the next.
func TestBusySession(t *testing.T) {
	r := newRig(t)
	sessions := Window{Name: "w", Gap: time.Second, CanMerge: true}
	for at := range int64(100) {
		if at == 50 {
			r.restart()
		}
		r.cache.reads = 0
		r.call(func(c *Writing) {
			c.Add(sessions, "k", form.Time(at), func(old [][]byte) ([]byte, bool) {
				kit.Eq(t, "sessions", int64(len(old)), min(at, 1))
				return []byte("v"), true
			})
		})
		r.seal()
	}
	kit.Eq(t, "reads of the last call", r.cache.reads, 0)
}

// A key is read again after its slot was evicted, also if it was the last to be read.
func TestReadAfterAnEviction(t *testing.T) {
	r := newRig(t)
	r.fill(1)
	r.work.maxBytes = 0
	for range 2 {
		r.call(func(c *Writing) {
			_, ok := c.Reading.Get(form.KindTable, "t", keyOf(0))
			kit.Eq(t, "found", ok, true)
		})
		r.work.evictAt = 0
		r.seal()
	}
	kit.Eq(t, "reads", r.cache.reads, 2)
}

// A call keeps only the first and the last value of a key.
func TestCallMemory(t *testing.T) {
	r := newRig(t)
	value := make([]byte, 16_000)
	r.call(func(c *Writing) {
		before := kit.LiveHeap()
		for n := range int64(2000) {
			c.Set("t", "k", form.Time(-n), value)
		}
		if grown := kit.LiveHeap() - before; grown > 4<<20 {
			t.Errorf("the heap has grown by %d bytes", grown)
		}
	})
}

// On a stored state, the filter fills step by step, then spares nearly all reads of new keys, and hides no old key.
func TestFilterOnAStoredState(t *testing.T) {
	const keys = 5000
	r := newRig(t)
	r.fill(keys)
	r.call(func(c *Writing) { put(c, 1) })
	kit.Eq(t, "pairs at the first miss", r.cache.pairs, filterScan)

	for n := range 20 * keys { // these fill a filter
		r.call(func(c *Writing) {
			put(c, 2*(keys+n))
			if n < keys {
				_, ok := c.Reading.Get(form.KindTable, "t", keyOf(2*(keys-1-n)))
				kit.Eq(t, "an old key is found", ok, true)
			}
		})
		if n%keys == 0 {
			r.seal()
		}
	}
	if inVain := r.cache.reads - keys; inVain > keys/5 {
		t.Errorf("%d reads for %d new keys", inVain, 20*keys)
	}
}

// Whichever read of the cache fails, its caller learns of that.
func TestFailedReads(t *testing.T) {
	r := newRig(t)
	for n := range 10 {
		r.call(func(c *Writing) { c.Set("t", keyOf(n), form.Time(1), nil) })
	}
	r.restart()
	for r.cache.failsAt = 1; ; r.cache.failsAt++ {
		r.open()
		_, _, nextErr := r.Next(true)
		if next, _, err := r.Next(true); err == nil {
			kit.Eq(t, "the next, also after a failure", next.At, 1)
		}
		_, lastErr := r.LastDue()
		c := r.Begin(0, form.None)
		put(&c, 0)
		c.Reading.Each(form.KindTimer, "t", cache.Span{}, func(string, form.Entry) bool { return true })
		if r.cache.reads < r.cache.failsAt {
			return
		}
		kit.Is(t, errors.Join(nextErr, lastErr, c.Reading.Err()), errRead)
	}
}

func TestDueKeyWithoutItsEntry(t *testing.T) {
	for name, entry := range map[string][]byte{"missing": nil, "listed later": form.Entry{Due: 9, Listed: 9}.Encode()} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.call(func(c *Writing) { c.Set("t", "a", form.Time(5), nil) })
			r.restart()
			r.sealed.Set(form.Key(form.KindTimer, "t", "a"), entry)
			r.restart()
			_, _, err := r.Next(true)
			kit.Eq(t, fmt.Sprint(err), errors.Is(err, stream.ErrCorrupt), true)
		})
	}
}
