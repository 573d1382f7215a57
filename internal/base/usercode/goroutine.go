package usercode

import (
	"bytes"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
)

// Mark remembers the goroutine that runs a callback. It tells calls made inside that callback, which must not wait for
// it, from calls by other goroutines. The zero value marks none.
type Mark struct{ goroutine atomic.Int64 }

// Set marks the calling goroutine until restore is called. Calls may nest.
func (m *Mark) Set() (restore func()) {
	earlier := m.goroutine.Swap(GoroutineID())
	return func() { m.goroutine.Store(earlier) }
}

// TrySet marks the calling goroutine until Clear, and returns true. It returns false if a goroutine is marked already.
func (m *Mark) TrySet() bool { return m.goroutine.CompareAndSwap(0, GoroutineID()) }

// Clear removes the mark.
func (m *Mark) Clear() { m.goroutine.Store(0) }

// IsSet reports whether a goroutine is marked.
func (m *Mark) IsSet() bool { return m.goroutine.Load() != 0 }

// IsCurrent reports whether the calling goroutine is the marked one.
func (m *Mark) IsCurrent() bool {
	marked := m.goroutine.Load()
	return marked != 0 && marked == GoroutineID()
}

// GoroutineID returns the number at the head of the caller's stack trace: "goroutine 7 [running]:".
func GoroutineID() int64 {
	var buf [32]byte
	head := buf[:runtime.Stack(buf[:], false)]
	digits, _, _ := bytes.Cut(bytes.TrimPrefix(head, []byte("goroutine ")), []byte(" "))
	id, _ := strconv.ParseInt(string(digits), 10, 64) // the runtime's own number
	return id
}

// Unwinding reports whether the caller is a deferred call that runs because of a panic or runtime.Goexit. Unlike
// recover, it leaves the panic alone, and works at any depth.
func Unwinding() bool { return CalledBy("runtime.gopanic", "runtime.Goexit") }

// CalledBy reports whether one of these functions, named with their import paths, is on the caller's stack. It takes
// a few microseconds.
func CalledBy(functions ...string) bool {
	callers := make([]uintptr, 64)
	for skip := 1; ; skip += len(callers) {
		n := runtime.Callers(skip, callers)
		if n == 0 {
			return false
		}
		frames := runtime.CallersFrames(callers[:n])
		for more := true; more; {
			var frame runtime.Frame
			frame, more = frames.Next()
			if slices.Contains(functions, frame.Function) {
				return true
			}
		}
	}
}
