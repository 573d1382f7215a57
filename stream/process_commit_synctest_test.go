package stream_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// E5: a context that ends while Process waits for the disk in a commit ends Process, soon, with nothing half done: what
// was in hand is sent on by the next Process, once.
func TestProcessEndsInCommit(t *testing.T) {
	for _, after := range []time.Duration{time.Millisecond, 2 * time.Second, 2 * time.Minute} {
		t.Run(after.String(), func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				ins(t, eng, 1, 20)
				testkit.Must(newProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				turns := 0
				release := func() {}
				defer func() { release() }()
				r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
					if turns++; turns == 2 {
						release = d.hang()
					}
					return primed(ctx, tx, rs)
				})
				time.Sleep(after)
				synctest.Wait()
				if turns < 2 { // more, when the time of the transaction that waits is up
					t.Errorf("%d turns", turns)
				}
				began := time.Now()
				r.cancel()
				wantErr(t, <-r.ended, context.Canceled)
				if took := time.Since(began); took > time.Minute {
					t.Errorf("Process ends after %v", took)
				}
				release()
				r = start(t, eng, processConfig("x"), primed)
				time.Sleep(10 * time.Minute)
				r.stop(t)
				wantOnce(t, eng, 1, 20)
			})
		})
	}
}

// A transaction of Process that fn keeps is of no use when the turn has ended, however it has.
func TestTxnOfProcessIsDoneAfterItsTurn(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ins(t, eng, 1, 20)
		var kept []stream.Txn
		r := start(t, eng, processConfig("x"), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			if kept = append(kept, tx); len(kept) == 2 {
				return stream.ErrTimeout
			}
			return primed(ctx, tx, rs)
		})
		time.Sleep(time.Minute)
		synctest.Wait()
		r.stop(t)
		testkit.Eq(t, "turns", len(kept), 4)
		for _, tx := range kept {
			_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "out"})
			wantErr(t, err, stream.ErrTxnDone)
			wantErr(t, tx.SendOffsets(t.Context(), noMember, offsetAt(tp("in", 0), 0)), stream.ErrTxnDone)
		}
		wantOnce(t, eng, 1, 20)
	})
}
