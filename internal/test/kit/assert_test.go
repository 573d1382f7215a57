package kit

import (
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A witness is a test that only notes its failure.
type witness struct {
	testing.TB
	hasFailed bool
}

func (w *witness) Fatalf(string, ...any) {
	w.hasFailed = true
	runtime.Goexit()
}

// fails reports whether an assertion ends its test.
func fails(t *testing.T, assert func(t testing.TB)) bool {
	w := &witness{TB: t}
	var running sync.WaitGroup
	running.Go(func() { assert(w) })
	running.Wait()
	return w.hasFailed
}

// An error passes only with the right kinds and the right text.
func TestErrorAssertions(t *testing.T) {
	err := fmt.Errorf("read the head: %w", io.EOF)
	other := errors.New("another kind")
	for i, c := range []struct {
		assert  func(t testing.TB)
		isWrong bool
	}{
		{func(t testing.TB) { Is(t, err, io.EOF) }, false},
		{func(t testing.TB) { Is(t, nil, nil) }, false},
		{func(t testing.TB) { Is(t, nil, io.EOF) }, true},
		{func(t testing.TB) { Is(t, err, nil) }, true},
		{func(t testing.TB) { Is(t, err, io.EOF, other) }, true},
		{func(t testing.TB) { ErrorOf(t, "read", err, io.EOF) }, false},
		{func(t testing.TB) { ErrorOf(t, "read", err, other) }, true},
		{func(t testing.TB) { Says(t, err, io.EOF, "the head") }, false},
		{func(t testing.TB) { Says(t, err, io.EOF, "the tail") }, true},
		{func(t testing.TB) { Says(t, err, other, "the head") }, true},
		{func(t testing.TB) { Says(t, nil, nil, "") }, true},
		{func(t testing.TB) { Contains(t, err.Error(), "read", "head") }, false},
		{func(t testing.TB) { Contains(t, err.Error(), "read", "tail") }, true},
	} {
		Eq(t, fmt.Sprint("assertion ", i, " fails"), fails(t, c.assert), c.isWrong)
	}
}

// A record with an empty value is no tombstone, so Eq tells nil from empty, however deep it lies.
func TestEqTellsNilFromEmpty(t *testing.T) {
	type record struct{ value []byte }
	for _, c := range [][2]any{
		{[]byte(nil), []byte{}},
		{map[int]int(nil), map[int]int{}},
		{[]record{{nil}}, []record{{[]byte{}}}},
		{&record{nil}, &record{[]byte{}}},
		{map[int]any{1: record{nil}}, map[int]any{1: record{[]byte{}}}},
	} {
		for i, got := range c {
			for j, want := range c {
				Eq(t, fmt.Sprintf("%#v against %#v fails", got, want), fails(t, func(t testing.TB) { Eq(t, "", got, want) }), i != j)
			}
		}
	}
}

// A wait returns once it is over, and fails at a hang.
func TestWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for takes, hangs := range map[time.Duration]bool{time.Second: false, time.Hour: true} {
			end := time.Now().Add(takes)
			await := func(t testing.TB) { Await(t, time.Minute, "the end", func() bool { return time.Now().After(end) }) }
			Eq(t, fmt.Sprint("a wait of ", takes, " fails"), fails(t, await), hangs)
			receive := func(t testing.TB) { Receive(t, time.Minute, "the end", time.After(takes)) }
			Eq(t, fmt.Sprint("a receive after ", takes, " fails"), fails(t, receive), hangs)
		}
	})
}
