package stream

import (
	"fmt"
	"runtime"
	"sync/atomic"
)

// isThis reports whether g is this goroutine.
func isThis(g *atomic.Int64) bool {
	n := g.Load()
	return n != 0 && n == goroutine()
}

// goroutine is the number of this goroutine, which a stack trace begins with: "goroutine 7 [". Only calls from within a
// callback need it, to be told from those of others.
func goroutine() (n int64) {
	var buf [32]byte
	_, _ = fmt.Sscanf(string(buf[:runtime.Stack(buf[:], false)]), "goroutine %d", &n)
	return n
}
