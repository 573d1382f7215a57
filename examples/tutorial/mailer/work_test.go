package main

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestSignupExpires(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var sends atomic.Int32
		q, err := openQueue(t.Context(), eng, func(Letter, string) (string, error) {
			if sends.Add(1) == 1 {
				return "", errors.New("the server is busy")
			}
			return "delivered", nil
		})
		if err != nil {
			t.Fatal(err)
		}
		streamtest.Go(t, q.Run)

		ticket, err := Signup.Enqueue(t.Context(), q, "ann@example.com", stream.JobID("ann"))
		if err != nil {
			t.Fatal(err)
		}
		result, err := job.Result[string](t.Context(), ticket) // three days pass
		if result != "expired" || sends.Load() != 2 {
			t.Errorf("got %q, %v after %d sends", result, err, sends.Load())
		}
	})
}
