package main

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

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
		tomorrow := stream.NotBefore(time.Now().Add(24 * time.Hour))
		streamtest.ProduceRecords(t, eng, "mails",
			stream.Record{Value: []byte("ann@example.com"), Headers: []stream.Header{tomorrow}})
		streamtest.Go(t, func(ctx context.Context) error { return work(ctx, eng, flaky) })

		time.Sleep(24 * time.Hour)
		streamtest.WaitCaughtUp(t, eng, "mailer")
		if n := attempts.Load(); n != 2 {
			t.Errorf("%d attempts, want 2", n)
		}
	})
}
