package clock

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Fault is a failure that is retried after a pause, which doubles.
type Fault struct {
	Err     error
	Pause   int64 // ms
	RetryAt int64 // by Clock.Elapsed
}

// Note records a failure at the time now, and reports whether it is the first in a row.
func (f *Fault) Note(err error, now int64) (first bool) {
	first = f.Err == nil
	f.Err = err
	if now >= f.RetryAt { // failures within one pause count once
		f.Pause = kafka.StorageBackoff.Next(time.Duration(f.Pause) * time.Millisecond).Milliseconds()
		f.RetryAt = now + f.Pause
	}
	return first
}

// Expire ends a fault that has not come again after its pause.
func (f *Fault) Expire(now int64) {
	if now > f.RetryAt+f.Pause {
		*f = Fault{}
	}
}
