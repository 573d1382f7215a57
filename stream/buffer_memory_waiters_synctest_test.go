package stream_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// When the first call that waits for buffer memory gives up, the next one gets the free memory at once (F14).
func TestWaiterIsWokenWhenTheOneBeforeGivesUp(t *testing.T) {
	const maxBlock = 10 * time.Second
	for name, tc := range map[string]struct {
		timeout time.Duration // of the first waiter's context
		want    error
	}{
		"context":  {maxBlock / 2, context.DeadlineExceeded},
		"MaxBlock": {forever, stream.ErrBufferFull},
	} {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				p := newProducer(t, eng, stream.ProducerConfig{
					BufferMemory: smallBuffer, BatchSize: 256, MaxInFlight: 1, MaxBlock: maxBlock,
				})
				put(t, p, tp("a", 0), "opens the log")
				release := d.hang()
				defer release()
				for range 2 { // one batch in flight, and one that keeps its memory
					p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 400)}, nil)
					synctest.Wait()
				}
				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
				defer cancel()
				large, small := make(chan error, 1), make(chan error, 1)
				go p.Produce(ctx, &stream.Record{Topic: "a", Value: make([]byte, wholeValue)},
					func(_ stream.Receipt, err error) { large <- err })
				time.Sleep(time.Second)
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 400)},
					func(_ stream.Receipt, err error) { small <- err })
				if got, want := time.Since(began), min(tc.timeout, maxBlock); got != want {
					t.Fatalf("the first waiter gave up at %v, and the one behind it returned at %v", want, got)
				}
				release()
				wantErr(t, <-large, tc.want)
				testkit.Check(t, <-small)
				everythingFits(t, p)
			})
		})
	}
}
