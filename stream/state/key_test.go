package state_test

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
)

// Keys sort as their parts do, give them back, and are under exactly their own first parts.
func FuzzKey(f *testing.F) {
	f.Add("ann", "x", "anna", "")
	f.Add("a\x00", "b", "a", "\x00b")
	f.Add("a\x01", "\x01\x02", "a\x01\x01", "\xff")
	f.Add("a", "b", "a", "c")
	f.Fuzz(func(t *testing.T, a, b, c, d string) {
		first, second := []string{a, b}, []string{c, d}
		kit.Eq(t, "parts", state.Parts(state.Key(first...)), first)
		kit.Eq(t, "order", strings.Compare(state.Key(first...), state.Key(second...)), slices.Compare(first, second))
		under, key := state.Under(a), state.Key(second...)
		kit.Eq(t, "is under", under.From <= key && key < under.To, a == c)
	})
}

// Numbers sort as numbers, and those from 0 on can be parsed.
func TestNumberSorts(t *testing.T) {
	numbers := []int64{math.MinInt64, math.MinInt64 + 1, -10, -9, -1, 0, 1, 9, 10, math.MaxInt64}
	for _, a := range numbers {
		for _, b := range numbers {
			kit.Eq(t, "order", strings.Compare(state.Number(a), state.Number(b)), cmp.Compare(a, b))
		}
		if a >= 0 {
			kit.Eq(t, "parsed", kit.Must(strconv.ParseInt(state.Number(a), 10, 64))(t), a)
		}
	}
	kit.Eq(t, "a single part", state.Key("ann"), "ann")
}

// No record of a state topic makes a parser panic, and what a parser accepts is encoded as it was meant.
func FuzzStoredForm(f *testing.F) {
	window := form.WindowKey("hourly", "ann\x00", -5)
	f.Add(window, form.Entry{Due: 7, Listed: 3, Value: []byte("1")}.Encode())
	f.Add(form.DueKey(form.ListOf(window, false), window, 3), form.Entry{Due: form.Never}.Encode())
	seen := form.Key(form.KindTable, "seen", "1")
	f.Add(form.DueKey(form.ListOf(seen, false), seen, 3), form.Empty().Encode())
	f.Add(form.DueKey(form.WallList, seen, 3), form.Entry{Due: 3, Listed: 3, IsByWall: true}.Encode())
	f.Add(form.ShapeKey("hourly"), form.Shape{Closed: 5, Text: "Gap 1 ms"}.Encode())
	f.Add(form.PositionKey("events", 1), form.Position{Offset: 5}.Encode())
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		form.UserKey(key)
		if list, at, entryKey, ok := form.SplitDueKey(key); ok {
			kit.Eq(t, "due key", form.DueKey(list, entryKey, at), key)
		}
		if entry, err := form.ParseEntry(value); err == nil && entry.Due != form.Never {
			kit.Eq(t, "entry", kit.Must(form.ParseEntry(entry.Encode()))(t), entry)
		}
		if shape, err := form.ParseShape(value); err == nil {
			kit.Eq(t, "shape", shape.Encode(), value)
		}
		if checkpoint, err := form.ParseCheckpoint(value); err == nil {
			kit.Eq(t, "checkpoint", kit.Must(form.ParseCheckpoint(checkpoint.Encode()))(t), checkpoint)
		}
		_, _ = form.ParsePosition(value)
	})
}
