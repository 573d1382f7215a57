package state_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The names, keys and values of a join's entries are stored, so they must not change.
func TestJoinKeepsItsStoredForm(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.startJoin(outerJoin(10, 0), printPair)
		r.feedJoin([]joinEvent{{"a", -1, 1}, {"a", 7, 26}})
		const entry = "a\x00\x01@800000000000001a00000000"
		kit.Eq(r, "entries", r.joinEntries(), map[string]string{
			"\x04\x0bj\x00join left" + entry:          "\x007",
			"\x06\x0bj\x00join left" + entry:          "\x01\x34\x00",
			"\x06\x14j\x00join left unpaired" + entry: "\x01\x34\x007",
			"\x04\x13j\x00join right closed\x01":      "\x00\x00\x00\x00\x00\x00\x00\x00\x0b",
		})
	})
}

// A value costs no more for the values of its key that are not its partners, at the same time or on the other side.
func TestJoinOfAHotKeyIsLinear(t *testing.T) {
	kit.CountsCosts(t)
	inBubble(t, false, func(r *rig) {
		r.startJoin(outerJoin(10, 1000), printPair)
		costOfEach := func(count uint64) uint64 {
			var all []joinEvent
			for range count {
				all = append(all, joinEvent{"hot", 1, 0}, joinEvent{"hot", -1, 100})
			}
			return kit.Allocated(func() { r.feedJoin(all) }) / count
		}
		if few, many := costOfEach(200), costOfEach(2000); many > 3*few {
			r.Errorf("two values allocate %d bytes among few, and %d among many", few, many)
		}
	})
}
