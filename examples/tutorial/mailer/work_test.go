package main

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestFailedMailIsSentAgain(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var attempts atomic.Int32
		flaky := func(string) error {
			if attempts.Add(1) == 1 {
				return errors.New("the server is busy")
			}
			return nil
		}
		streamtest.Produce(t, eng, "mails", "ann@example.com")
		streamtest.Go(t, func(ctx context.Context) error { return work(ctx, eng, flaky) })
		streamtest.WaitCaughtUp(t, eng, "mailer")
		if n := attempts.Load(); n != 2 {
			t.Errorf("%d attempts, want 2", n)
		}
	})
}
