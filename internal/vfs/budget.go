package vfs

import "sync/atomic"

// process counts what all engines of this process hold. It has only atomic numbers: engines may run in different
// testing/synctest bubbles, which cannot share a channel or a timer.
var process struct{ files, maps, addresses atomic.Int64 }

// share is what one engine holds of a resource of the process.
type share struct {
	held atomic.Int64
	all  *atomic.Int64 // held by all engines, this one included
}

// limit returns how much the engine may hold now, given how much it might if it were alone. That is three quarters of
// what the others leave of a pool of 4/3 × alone. So some is always left for a later engine, and engines that all want
// more approach equal parts.
func (s *share) limit(alone int64) int64 { return alone - max(s.all.Load()-s.held.Load(), 0)*3/4 }

func (s *share) add(n int64) {
	s.all.Add(n)
	s.held.Add(n)
}

// tryAdd adds n unless that would exceed the limit.
func (s *share) tryAdd(n, alone int64) bool {
	if s.add(n); s.held.Load() > s.limit(alone) {
		s.add(-n)
		return false
	}
	return true
}
