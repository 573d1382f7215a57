package stream_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Process resumes an input partition that failed a poll and has recovered (E5). Polls skip it until then.
func TestProcessResumesARecoveredPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		eng := testkit.Must(stream.Open("/data", &stream.Options{FS: sim, MinFree: -1}))(t)
		defer func() { report(t, eng.Close()) }()
		ins(t, eng, 2, 10)
		testkit.Check(t, eng.Close())
		eng = testkit.Must(stream.Open("/data", &stream.Options{FS: sim, MinFree: -1}))(t)
		failing(sim, "topics/in-0", vfs.OpRead) // its log cannot be opened
		r := start(t, eng, processConfig("x"), primed)
		time.Sleep(5 * time.Second)
		testkit.Eq(t, "state of the unreadable partition", health(t, eng, tp("in", 0)).State, stream.PartitionFailed)
		sim.Inject(nil)
		time.Sleep(time.Minute)
		r.stop(t)
		testkit.Eq(t, "committed offset a minute after the partition recovered", offsetOf(t, eng, tp("in", 0)), 10)
		wantOnce(t, eng, 2, 10)
	})
}

// The backoff of Process doubles up to a second, and a committed transaction resets it.
func TestProcessBackoff(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ins(t, eng, 1, 10) // two transactions
		var calls []time.Time
		r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			calls = append(calls, time.Now())
			if n := len(calls); n == 7 || n == 10 {
				return primed(ctx, tx, rs)
			}
			return stream.ErrTimeout
		})
		time.Sleep(time.Minute)
		r.stop(t)
		var pauses []int64
		for i := 1; i < len(calls); i++ {
			pauses = append(pauses, calls[i].Sub(calls[i-1]).Milliseconds())
		}
		testkit.Eq(t, "pauses in ms after six failures, a commit and two failures",
			pauses, []int64{100, 200, 400, 800, 1000, 1000, 0, 100, 200})
		wantOnce(t, eng, 1, 10)
	})
}

// Process repeats a commit of unknown outcome until it knows the outcome (E5). The commit is the last one, so no later
// transaction can make up for it.
func TestProcessResolvesAnUnknownCommit(t *testing.T) {
	for name, kind := range map[string]vfs.OpKind{"lost": vfs.OpWrite, "stored": vfs.OpSync} {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				ins(t, eng, 1, 10) // two transactions
				calls := 0
				fn := func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					if calls++; calls == 2 {
						failing(d.Sim, "/meta/", kind)
					}
					return primed(ctx, tx, rs)
				}
				r := start(t, eng, processConfig("x"), fn)
				time.Sleep(3 * time.Second)
				d.Inject(nil)
				time.Sleep(time.Minute)
				r.stop(t)
				testkit.Eq(t, "committed offset after the store recovered", offsetOf(t, eng, tp("in", 0)), 10)
				testkit.Eq(t, "calls", calls, 2)
				wantOnce(t, eng, 1, 10)
			})
		})
	}
}

// Process returns ErrUnknownTopic when an output topic has been deleted. It does not retry, though the error is
// retriable, and it does not commit the input.
func TestProcessEndsWhenAnOutputTopicIsDeleted(t *testing.T) {
	for name, topic := range map[string]string{"Produce": "out", "ProduceSync": "half"} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				ins(t, eng, 1, 10)
				calls := 0
				fn := func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					switch calls++; calls {
					case 2:
						testkit.Check(t, eng.Admin().DeleteTopic(ctx, topic))
					case 3:
						return errors.New("retried although the output topic is gone")
					}
					return primed(ctx, tx, rs)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				wantErr(t, eng.Process(ctx, processConfig("x"), fn), stream.ErrUnknownTopic)
				testkit.Eq(t, "committed offset", offsetOf(t, eng, tp("in", 0)), 7)
			})
		})
	}
}
