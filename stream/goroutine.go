package stream

import (
	"fmt"
	"runtime"
	"sync/atomic"
)

// isCurrentGoroutine reports whether g holds the id of the calling goroutine.
func isCurrentGoroutine(g *atomic.Int64) bool {
	n := g.Load()
	return n != 0 && n == goroutineID()
}

// goroutineID returns the id of the calling goroutine, parsed from its stack trace: "goroutine 7 [". It serves only to
// tell calls made inside a callback from calls by other goroutines.
func goroutineID() (n int64) {
	var buf [32]byte
	_, _ = fmt.Sscanf(string(buf[:runtime.Stack(buf[:], false)]), "goroutine %d", &n)
	return n
}
