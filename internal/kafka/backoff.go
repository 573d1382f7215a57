package kafka

import (
	"cmp"
	"time"
)

// Backoff describes the pauses between retries, which grow exponentially from First to Longest.
type Backoff struct {
	First, Longest time.Duration
	Factor         int // by which each pause is longer than the previous one; 0: 2
}

// StorageBackoff is the backoff of the engine's own retries after a failure of a log or of the metadata store.
var StorageBackoff = Backoff{First: 100 * time.Millisecond, Longest: 10 * time.Second}

// Next returns the next pause after a pause of previous. If previous is 0, it returns the first pause.
func (b Backoff) Next(previous time.Duration) time.Duration {
	grown := previous * time.Duration(cmp.Or(b.Factor, 2))
	return min(max(grown, b.First), b.Longest)
}

// After returns the pause after a number of failures in a row, counted from 1.
func (b Backoff) After(failures int) time.Duration {
	pause := b.First
	for n := 1; n < failures && pause < b.Longest; n++ {
		pause = b.Next(pause)
	}
	return pause
}
