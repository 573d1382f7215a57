package keeper_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Between the end of one take and the arrival of the next, the keeper sees only the handler that waits. That is no stall.
func TestWaitOutlastsTheGapBetweenTwoTakes(t *testing.T) {
	onSite(t, func(s *site) {
		in := s.connect()
		s.enqueue("first", "")
		s.enqueue("later", "", stream.NotBefore(time.Now().Add(2*time.Minute)))
		attempts := in.run(stream.QueueConfig{Workers: 2})
		first := next(s, attempts)
		kit.Advance(3 * time.Second)
		result := make(chan error, 1)
		go func() {
			_, err := in.jobs().Wait(first.ctx, "later")
			result <- err
		}()

		// The take ends at 60 s, and the keeper looks for a stall at 63 s.
		kit.Advance(56 * time.Second)
		in.freeze(6 * time.Second)
		next(s, attempts).result <- nil
		kit.Check(s, next(s, result))
	})
}
