package callctx

import (
	"io"
	"runtime/pprof"
	"unsafe"
	"weak"
)

// weakChannel refers to a channel without keeping it in memory. A goroutine that waits for a context may hold nothing but its
// channel, so a weak pointer to the context would not do. Package weak takes only pointers, and a channel value is one.
//
// Ordinary references would not do either. A call needs a channel of its own, since its timeout must not end earlier calls. The parent's
// end must close all those channels, and only the garbage collector knows which of them are still in use.
type weakChannel struct{ pointer weak.Pointer[byte] }

func makeWeak(channel chan struct{}) weakChannel {
	return weakChannel{weak.Make(*(**byte)(unsafe.Pointer(&channel)))}
}

// value returns the channel, or nil once it has been collected. To close the channel, get it from makeStrong instead.
func (w weakChannel) value() chan struct{} {
	pointer := w.pointer.Value()
	return *(*chan struct{})(unsafe.Pointer(&pointer))
}

// makeStrong returns the channels that have not been collected, and makes it safe to close them.
//
// Go's profile goroutineleak ignores weak references. So it marks a goroutine that waits only for such a channel as leaked, and the
// runtime crashes if a marked goroutine is woken. But each reading of the profile replaces all marks, and now the channels are
// reachable. The reading costs a garbage collection, and is needed only if the program has read the profile and found leaks.
func makeStrong(channels []weakChannel) (strong []chan struct{}) {
	for _, w := range channels {
		if channel := w.value(); channel != nil {
			strong = append(strong, channel)
		}
	}
	// The count is read after the loop, because no profile can mark the waiters from then on.
	if leaks := pprof.Lookup("goroutineleak"); leaks != nil && leaks.Count() > 0 && len(strong) > 0 {
		_ = leaks.WriteTo(io.Discard, 0) // only the writer could fail
	}
	return strong
}
