package tables

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func addOne(old [][]byte) ([]byte, bool) {
	if len(old) == 0 {
		return []byte{1}, true
	}
	return []byte{old[0][0] + 1}, true
}

// WindowAt finds the first window that a scan finds, also if it is asked with another shape than the stored one.
func TestWindowAtMatchesAScan(t *testing.T) {
	const ms = time.Millisecond
	shapes := []Window{
		{Name: "w", Size: 4 * ms}, {Name: "w", Size: 8 * ms, Step: 2 * ms}, {Name: "w", Months: 1},
		{Name: "w", Size: 4 * ms, Location: time.FixedZone("east", 3600)}, {Name: "w", Gap: 3 * ms, CanMerge: true},
	}
	kit.EachSeed(t, kit.Size(2, 100), func(t *testing.T, random *rand.Rand) {
		for _, stored := range shapes {
			r := newRig(t)
			for range 1000 {
				w, key, at := shapes[random.IntN(len(shapes))], keyOf(random.IntN(3)), time.UnixMicro(random.Int64N(40_000)-20_000)
				switch step := random.IntN(100); {
				case step == 0:
					r.restart()
				case step < 4:
					r.call(func(c *Writing) { c.DeleteWindows("w", key) })
				case step < 20:
					r.call(func(c *Writing) { c.Add(stored, key, at, addOne) })
				case step < 30:
					c := r.Begin(0, form.None)
					c.Add(w, key, at, addOne)
					c.RollBack()
				default:
					r.call(func(c *Writing) { checkWindowAt(t, &c.Reading, w, key, at) })
				}
			}
		}
	})
}

func checkWindowAt(t *testing.T, r *Reading, w Window, key string, at time.Time) {
	var got, want string
	if window, ok := r.WindowAt(w, key, at); ok {
		got = fmt.Sprint(window)
	}
	r.EachWindow(w, cache.Span{}, func(open Due) bool {
		if open.Key == key && !at.Before(open.Start) && at.Before(open.End) {
			want = fmt.Sprint(open)
		}
		return want == ""
	})
	kit.Eq(t, fmt.Sprint(w, key, at), got, want)
}
