package kit

import "runtime"

// LiveHeap collects garbage, and returns the bytes of the heap that are still in use.
func LiveHeap() int64 {
	runtime.GC()
	runtime.GC() // frees what the first collection has only taken out of pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// Allocated returns the bytes that the process allocates while fn runs.
func Allocated(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// StoreOnHeap returns how many bytes of LiveHeap the caches of a metadata store can take. With cgo, they are outside Go's heap.
func StoreOnHeap() int64 {
	if buildSetting("CGO_ENABLED") == "0" {
		return 16 << 20
	}
	return 0
}
