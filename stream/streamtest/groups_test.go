package streamtest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// rebalanceLog is a listener. Assigned waits for wait, if that is set.
type rebalanceLog struct {
	text string
	wait chan struct{}
}

func (l *rebalanceLog) Revoked([]stream.TopicPartition) { l.text += "revoked " }
func (l *rebalanceLog) Lost([]stream.TopicPartition)    { l.text += "lost " }

func (l *rebalanceLog) Assigned([]stream.TopicPartition) {
	l.text += "assigned "
	if l.wait != nil {
		<-l.wait
	}
}

// Rebalance takes the partitions even from a cooperative member, in the middle of a loop. What was not committed is
// read again.
func TestRebalance(t *testing.T) {
	for manual, second := range map[bool]string{false: "b", true: "a"} {
		inBothTimes(t, func(f *fixture) {
			streamtest.Produce(f, f.eng, "in", "a", "b")
			var heard rebalanceLog
			var got []stream.Record
			c := f.consumer(stream.ConsumerConfig{Listener: &heard, ManualCommit: manual})
			for r, err := range c.Records(f.ctx) {
				f.ok(err)
				if got = append(got, r); len(got) == 2 {
					break
				}
				streamtest.Rebalance(f, f.eng, "g")
			}
			streamtest.RequireValues(f, got, "a", second)
			kit.Eq(f, "listener", heard.text, "assigned revoked assigned ")
			kit.Eq(f, "generation", c.Group().Generation, 2)
		})
	}
}

// An evicted member cannot commit, learns why, and reads its records again.
func TestEvict(t *testing.T) {
	for _, instance := range []string{"", "static"} {
		inBothTimes(t, func(f *fixture) {
			streamtest.Produce(f, f.eng, "in", "a")
			var heard rebalanceLog
			c := f.consumer(stream.ConsumerConfig{Listener: &heard, InstanceID: instance})
			f.polls(c, "a")
			streamtest.Evict(f, f.eng, "g", c.Group().MemberID)
			kit.Is(f, c.Commit(f.ctx), stream.ErrUnknownMember)
			kit.Eq(f, "timeout", errors.As(errorOf(c.Poll(f.ctx, 1)), new(*stream.PollTimeoutError)), true)
			f.polls(c, "a")
			kit.Eq(f, "listener", heard.text, "assigned lost assigned ")
		})
	}
}

// A group of running members catches up through any mix of rebalances and evictions.
func TestDisturbedGroupCatchesUp(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		f.ok(f.eng.Admin().AddPartitions(f.ctx, "in", 3))
		for range 3 {
			c := f.consumer(stream.ConsumerConfig{CommitInterval: time.Millisecond, MaxWait: time.Millisecond})
			streamtest.Go(f, func(ctx context.Context) error {
				for _, err := range c.Records(ctx) {
					if err != nil && !errors.As(err, new(*stream.PollTimeoutError)) {
						return err
					}
				}
				return nil
			})
		}
		for r, i := kit.Rand(f), 0; i < 8; i++ {
			streamtest.Produce(f, f.eng, "in", "a", "b", "c")
			if r.IntN(2) == 0 {
				streamtest.Evict(f, f.eng, "g")
			} else {
				streamtest.Rebalance(f, f.eng, "g")
			}
		}
		streamtest.WaitCaughtUp(f, f.eng, "g")
	})
}

// remoteClient hides that a client is an engine.
type remoteClient struct{ stream.Client }

func (c remoteClient) Admin() stream.Admin { return struct{ stream.Admin }{c.Client.Admin()} }

// WaitCaughtUp returns only when nothing is left, and otherwise says what is.
func TestWaitCaughtUp(t *testing.T) {
	kit.Slow(t)
	virtually(t, func(f *fixture) {
		behind := func(want, group string, topics ...string) {
			f.Helper()
			failsWith(f, want, func(t testing.TB) { streamtest.WaitCaughtUp(t, f.eng, group, topics...) })
		}
		behind("after 24h0m0s: no consumer or queue has joined", "g")
		c := f.consumer(stream.ConsumerConfig{MaxPollInterval: 1000 * time.Hour})
		f.ok(f.begin("in", "aborted").Abort(f.ctx))
		streamtest.WaitCaughtUp(f, f.eng, "g")
		streamtest.ProduceRecords(f, f.eng, "in", stream.Record{Value: []byte("a"), Acks: stream.AcksWritten})
		lift := streamtest.FlipBit(f, f.eng, "in", 0, 2)
		q := f.queue() // only now, since an open queue reads records as they arrive
		behind("corrupt", "q")
		lift()
		behind("in-0: 1 ready", "q")
		f.polls(c, "a")
		behind("in-0: records not committed: 1\nin-0: ", "g")
		f.ok(c.Commit(f.ctx))
		streamtest.WaitCaughtUp(f, remoteClient{f.eng}, "g")
		behind("unknown topic", "g", "typo")
		streamtest.Produce(f, f.eng, "out", "b")
		f.ok(c.Subscribe("in", "out"))
		behind("out-0: records not committed", "g")
		streamtest.WaitCaughtUp(f, f.eng, "g", "in")
		streamtest.Evict(f, f.eng, "g") // now only the engine knows the subscription
		failsWith(f, "out-0: records not committed", func(t testing.TB) {
			streamtest.WaitCaughtUp(t, new(streamtest.History).Wrap(f.eng), "g")
		})

		streamtest.Go(f, func(ctx context.Context) error {
			return q.Run(ctx, func(context.Context, *stream.Delivery) error { return nil })
		})
		streamtest.WaitCaughtUp(f, f.eng, "q")
		f.eng = streamtest.PowerCut(f, f.eng)
		streamtest.WaitCaughtUp(f, f.eng, "q")
	})
}

// WaitCaughtUp waits for a group that joins late, for an open transaction, and then for its records.
func TestWaitCaughtUpWaits(t *testing.T) {
	virtually(t, func(f *fixture) {
		tx := f.begin("in", "a")
		time.AfterFunc(9*time.Second, func() { f.ok(tx.Commit(f.ctx)) })
		streamtest.Go(f, func(ctx context.Context) error {
			time.Sleep(time.Second)
			return f.copyExactlyOnce(ctx)
		})
		streamtest.WaitCaughtUp(f, f.eng, "copy")
		f.holds("out", "a")
	})
}

// An error of the code under test fails the test, and ends the wait for it.
func TestGoReportsErrors(t *testing.T) {
	virtually(t, func(f *fixture) {
		began := time.Now()
		failsWith(f, "has failed: broken", func(t testing.TB) {
			streamtest.Go(t, func(context.Context) error { return errors.New("broken") })()
			streamtest.WaitCaughtUp(t, f.eng, "g")
		})
		kit.Eq(f, "gave up early", time.Since(began) < time.Hour, true)
	})
}

// A service may end with the test's context, which comes before the cleanup of Go.
func TestGoAcceptsTheEndOfTheTest(t *testing.T) {
	virtually(t, func(f *fixture) {
		streamtest.Go(f, func(context.Context) error {
			<-f.ctx.Done()
			return f.ctx.Err()
		})
		f.Cleanup(func() { time.Sleep(time.Second) })
	})
}
