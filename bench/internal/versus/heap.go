package versus

import (
	"bytes"
	"runtime"
)

const (
	// liveHeapBytes is what the rest of a service keeps. Without it Go would collect garbage after every 4 MB, which no real
	// program does, and a broker in the same process would pace the collector of its client.
	liveHeapBytes = 64 << 20
	// liveObjectBytes is the size of its objects, which the collector has to mark.
	liveObjectBytes = 1 << 10
)

// liveHeap returns the heap that the caller keeps during the trial. The rows that report memory have none.
func (t *trial) liveHeap() [][]byte {
	if t.Growth() || t.Kind == kindFill {
		return nil
	}
	objects := func() [][]byte {
		all := make([][]byte, liveHeapBytes/liveObjectBytes)
		for i := range all {
			all[i] = bytes.Repeat([]byte{1}, liveObjectBytes)
		}
		return all
	}
	live := objects()
	// A service that has run for a while also has the pages for its garbage. A short trial would pay for their faults.
	runtime.KeepAlive(objects())
	runtime.GC()
	return live
}
