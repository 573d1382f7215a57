package client

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestRetryDelay(t *testing.T) {
	var delays []time.Duration
	for _, failures := range []int{1, 2, 3, 4, 5, math.MaxInt} {
		delays = append(delays, RetryBackoff.After(failures))
	}
	kit.Eq(t, "delays", fmt.Sprint(delays), "[100ms 200ms 400ms 800ms 1s 1s]")
}

func TestJobBackoff(t *testing.T) {
	for name, c := range map[string]struct {
		custom  func(int) time.Duration
		attempt int
		want    time.Duration // within the jitter
	}{
		"default":      {nil, 3, 9 * time.Second},
		"at its limit": {nil, math.MaxInt32, time.Hour},
		"negative":     {func(int) time.Duration { return -1 }, 1, 0},
		"panic":        {func(int) time.Duration { panic("boom") }, 1, time.Second},
	} {
		backoff := JobBackoff{Custom: c.custom, Logger: discard}
		if got := backoff.Delay(c.attempt); got < c.want*4/5 || got > c.want*6/5 {
			t.Errorf("%s: got %v, want about %v", name, got, c.want)
		}
	}
}
