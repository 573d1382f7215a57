package kafka

import (
	"math"
	"testing"
	"time"
)

func TestBackoff(t *testing.T) {
	for b, pauses := range map[Backoff][]time.Duration{
		{First: 100, Longest: 1000}:        {100, 200, 400, 800, 1000, 1000},
		{First: 1, Longest: 30, Factor: 3}: {1, 3, 9, 27, 30, 30},
	} {
		var pause time.Duration
		for i, want := range pauses {
			pause = b.Next(pause)
			if after := b.After(i + 1); pause != want || after != want {
				t.Errorf("%+v, failure %d: Next gives %v and After %v, want %v", b, i+1, pause, after, want)
			}
		}
		if got := b.After(math.MaxInt); got != b.Longest {
			t.Errorf("%+v: the pause after endless failures is %v", b, got)
		}
	}
}
