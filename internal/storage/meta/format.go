package meta

import (
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// The store does not hold the number of its format. That is in RUNNEL, in the objects of a remote copy, or in the records of a queue on
// Kafka. A caller that copies keys out of the store asks HasRaisedFormat after it has read them, to find the number of its copy.

// raiseRetryDelay is how long RaiseFormat returns false after a failed try, without another one.
const raiseRetryDelay = time.Second

// formatState says whether the job tables may have pages, and notes in deltas.
type formatState struct {
	isRaised atomic.Bool
	trying   chans.Mutex
	failedAt time.Time // of the last try; guarded by trying
}

// RaiseFormat makes earlier releases refuse the store's data, and reports whether the job tables may now write pages, and notes in deltas.
func (s *Store) RaiseFormat() bool { return s.HasRaisedFormat() || s.tryToRaiseFormat() }

func (s *Store) tryToRaiseFormat() bool {
	f := &s.format
	f.trying.Lock()
	defer f.trying.Unlock()
	switch {
	case f.isRaised.Load():
		return true
	case time.Since(f.failedAt) < raiseRetryDelay:
		return false
	case s.o.RaiseFormat != nil && !s.o.RaiseFormat():
		f.failedAt = time.Now()
		return false
	}
	f.isRaised.Store(true)
	return true
}

// HasRaisedFormat reports whether the job tables may have pages, or notes in deltas. Once it is true, it stays true.
func (s *Store) HasRaisedFormat() bool { return s.format.isRaised.Load() }

// InheritRaisedFormat notes that the store's contents come from data whose format has risen. It does not call Options.RaiseFormat, so
// the store of a directory must have the raised number in RUNNEL already.
func (s *Store) InheritRaisedFormat() { s.format.isRaised.Store(true) }
