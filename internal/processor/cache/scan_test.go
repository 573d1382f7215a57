package cache

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func openOn(t *testing.T, disk vfs.FS) *pebbleCache {
	c := kit.Must(Open(disk, "/cache", 0))(t)
	t.Cleanup(c.Close)
	return c.(*pebbleCache)
}

func keyOf(n int) string { return fmt.Sprintf("k%07d", n) }

// setAll gives the keys with the numbers from first up to end a value, or deletes them.
func setAll(t *testing.T, c Cache, first, end int, value []byte) {
	changes := new(Batch)
	for n := first; n < end; n++ {
		changes.Set(keyOf(n), value)
	}
	kit.Check(t, c.Apply(changes))
}

// firstPairs returns up to limit pairs of a span, as text.
func firstPairs(t *testing.T, r Reader, span Span, limit int) (pairs []string) {
	kit.Check(t, Each(r, span, func(p Pair) bool {
		pairs = append(pairs, p.Key+"="+string(p.Value))
		if len(p.Value) == 0 { // a read in between must not disturb the scan
			kit.Must(r.Get(keyOf(0) + "-"))(t)
		}
		return len(pairs) < limit
	}))
	return pairs
}

// modelKeys is how many keys the model has. Some are the direct successors of others.
const modelKeys = 300

func modelKey(n int) string { return keyOf(n/3) + strings.Repeat("\x00", n%3) }

// modelled is a cache or a snapshot, with what it should have.
type modelled struct {
	Reader
	want map[string][]byte
}

func (m modelled) check(t *testing.T, r *rand.Rand) {
	key := modelKey(r.IntN(modelKeys))
	value := kit.Must(m.Get(key))(t)
	kit.Eq(t, key, fmt.Sprint(value, value == nil), fmt.Sprint(m.want[key], m.want[key] == nil))

	from := r.IntN(modelKeys)
	span := Span{modelKey(from), modelKey(from + r.IntN(modelKeys)), r.IntN(2) == 0}
	var want []string
	for _, key := range slices.Sorted(maps.Keys(m.want)) {
		if span.Contains(key) && m.want[key] != nil {
			want = append(want, key+"="+string(m.want[key]))
		}
	}
	if span.IsBackward {
		slices.Reverse(want)
	}
	limit := 1 << r.IntN(9)
	kit.Eq(t, fmt.Sprintf("%#v", span), firstPairs(t, m, span, limit), want[:min(limit, len(want))])
}

// randomChanges sets or deletes a stretch of keys, and then some others.
func randomChanges(r *rand.Rand, want map[string][]byte) *Batch {
	changes := new(Batch)
	set := func(n int, isDeletion bool) {
		value := []byte(keyOf(r.IntN(1000)))[:8*r.IntN(2)]
		if isDeletion {
			value = nil
		}
		changes.Set(modelKey(n), value)
		want[modelKey(n)] = value
	}
	first, isDeletion := r.IntN(modelKeys), r.IntN(4) > 0
	for i := range r.IntN(modelKeys / 3) {
		set((first+i)%modelKeys, isDeletion)
	}
	for range r.IntN(4) {
		set(r.IntN(modelKeys), r.IntN(3) == 0)
	}
	return changes
}

// The cache and its old snapshots read as maps do, wherever their changes are, and whichever of them has noted a gap.
func TestReadsMatchAMap(t *testing.T) {
	kit.EachSeed(t, kit.Size(6, 300), func(t *testing.T, r *rand.Rand) {
		c := openOn(t, vfs.NewMemory())
		want := map[string][]byte{}
		readers := []modelled{{c, want}, {c, want}, {c, want}}
		isFrozen := false
		for range 600 {
			switch step := r.IntN(20); {
			case step < 5:
				kit.Check(t, c.Apply(randomChanges(r, want)))
			case step == 5 && isFrozen:
				kit.Check(t, c.writeFrozen())
				isFrozen = false
			case step == 5:
				kit.Check(t, c.freeze())
				c.flushing.Unlock() // no other flush can begin in this test
				isFrozen = true
			case step < 8:
				readers[1+r.IntN(2)] = modelled{kit.Must(c.Snapshot())(t), maps.Clone(want)}
			default:
				readers[r.IntN(len(readers))].check(t, r)
			}
		}
	})
}

// stepsToFirst returns the first key, and how many keys a new snapshot meets on the way there. meanwhile outdates the snapshot.
func stepsToFirst(t *testing.T, c Cache, isBackward bool, meanwhile func()) (key string, steps int) {
	s := kit.Must(c.Snapshot())(t)
	defer s.Close()
	meanwhile()
	key = kit.Must(First(s, Span{allKeys.From, allKeys.To, isBackward}))(t)
	return key, s.(*snapshot).steps
}

// Only the first scan pays for deleted keys, while further keys come and go at both ends.
func TestScansPassDeletedKeysOnce(t *testing.T) {
	const keys = 4000
	for flushes := range 3 {
		c := openOn(t, vfs.NewMemory())
		setAll(t, c, 0, keys, []byte("v"))
		if flushes > 0 {
			kit.Check(t, c.Flush())
		}
		setAll(t, c, 0, keys/2, nil)
		setAll(t, c, keys/2+100, keys, nil)
		if flushes > 1 {
			kit.Check(t, c.Flush())
		}
		for oldest := keys / 2; oldest < keys/2+500; oldest++ {
			last, backward := stepsToFirst(t, c, true, func() { setAll(t, c, oldest+100, oldest+101, []byte("v")) })
			first, forward := stepsToFirst(t, c, false, func() { setAll(t, c, oldest, oldest+1, nil) })
			kit.Eq(t, "the ends", first+last, keyOf(oldest)+keyOf(oldest+99))
			if oldest > keys/2 && max(forward, backward) > 2*leastGapSteps {
				t.Fatalf("after %d flushes, at key %d: %d steps forward, and %d backward", flushes, oldest, forward, backward)
			}
		}
	}
}

// Values that come and go at both ends of a gap do not make scans pass its deleted keys again.
func TestGapOutlastsScatteredValues(t *testing.T) {
	c := openOn(t, vfs.NewMemory())
	setAll(t, c, 0, 2000, nil)
	stepsToFirst(t, c, false, func() {})
	for _, value := range [][]byte{[]byte("v"), nil} {
		changes := new(Batch)
		for n := range 50 {
			changes.Set(keyOf(n), value)
			changes.Set(keyOf(1950+n), value)
		}
		kit.Check(t, c.Apply(changes))
	}
	_, steps := stepsToFirst(t, c, false, func() {})
	kit.Eq(t, "steps", steps, 100+(2+maxInnerGaps)*stepsPerJump)
}

// A scan that ends in the buffer does not look at the deleted keys that pebble has behind that.
func TestScanDoesNotLookAhead(t *testing.T) {
	c := openOn(t, vfs.NewMemory())
	setAll(t, c, 0, 2000, []byte("v"))
	kit.Check(t, c.Flush())
	setAll(t, c, 0, 2000, nil)
	kit.Check(t, c.Flush())
	setAll(t, c, 0, 3, []byte("v"))
	setAll(t, c, 1997, 2000, []byte("v"))
	for _, isBackward := range []bool{false, true} {
		if _, steps := stepsToFirst(t, c, isBackward, func() {}); steps > leastGapSteps {
			t.Errorf("backward %v: %d steps", isBackward, steps)
		}
	}
}

// The gaps stay bounded, however many there are.
func TestGapsAreBounded(t *testing.T) {
	var g gaps
	for n := range 2 * maxGapBytes / 1000 {
		g.add(Span{From: keyOf(n), To: keyOf(n) + strings.Repeat("x", 1000)})
	}
	kit.Eq(t, "bounded", g.Bytes() <= maxGapBytes+2000, true)
}
