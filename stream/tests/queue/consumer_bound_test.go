package queue_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// These are the tests of how readers give a bounded topic room. See producer_bound_test.go for the topic.

// joinAtEnd starts a member that commits nothing by itself.
func (r *queueRig) joinAtEnd(c stream.Client, group string) stream.Consumer {
	config := stream.ConsumerConfig{Group: group, Topics: []string{"lines"}, Reset: stream.ResetLatest, ManualCommit: true}
	config.MaxWait = 100 * time.Millisecond
	consumer := rig.NewConsumer(r.t, c, config)
	for range 10 {
		kit.Eq(r.t, "records at the end", len(kit.Must(consumer.Poll(r.ctx, 10))(r.t)), 0)
	}
	return consumer
}

// A group that joins at the end gets no record to commit, so the earlier records must not count for it (C8).
func TestGroupThatJoinsAtTheEnd(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		r.commitAll("old", lines0)
		r.commit("new", lines1, 0) // so that it stays a reader without members

		// Its next run skips what the first has not committed.
		for range 2 {
			c := r.joinAtEnd(r.client(), "new")
			r.takes(lines0, 4)
			r.commitAll("old", lines0)
			kit.Eq(t, "slowest reader", r.takes(lines0, 0).Reader, "new")
			r.ok(c.Close(r.ctx))
		}

		r.joinAtEnd(r.client(), "new")
		r.takes(lines0, 4)
	})
}

// A group whose offset was deleted with the log's start skips to the end as a new one does.
func TestGroupThatResetsToTheEnd(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		r.commit("late", lines0, 1)
		r.commitAll("old", lines0)
		r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{lines0: 4}))
		kit.Advance(untilBoundsAreKnown)
		r.takes(lines0, 4)
		r.commitAll("old", lines0)
		kit.Eq(t, "slowest reader", r.takes(lines0, 0).Reader, "late")
		r.joinAtEnd(r.client(), "late")
		r.takes(lines0, 4)
	})
}

// What a deleted group has finished does not become the backlog of its successor.
func TestGroupThatReplacesAnother(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		r.commitAll("old", lines0)
		r.joinAtEnd(r.client(), "new")
		kit.Must(r.failing().ProduceSync(r.ctx, line(lines0, "first")))(t)
		r.ok(r.admin().DeleteGroup(r.ctx, "old"))
		r.takes(lines0, 3)
	})
}

// The records before a group's start do not count even if no group has an offset, and those after it do (C8).
func TestOnlyGroupJoinsAtTheEnd(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		for range 2 { // its next run skips what the first has not committed
			c := r.joinAtEnd(r.client(), "new")
			r.takes(lines0, 4)
			kit.Must(c.Poll(r.ctx, 10))(t)
			kit.Advance(untilBoundsAreKnown)
			kit.Eq(t, "slowest reader", r.takes(lines0, 0).Reader, "new")
			r.ok(c.Close(r.ctx))
		}
	})
}

// A member that starts at the oldest record keeps its backlog, whatever other clients read.
func TestOnlyGroupStartsAtTheOldest(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		config := stream.ConsumerConfig{Group: "new", Topics: []string{"lines"}, Reset: stream.ResetEarliest, ManualCommit: true}
		c := rig.NewConsumer(t, r.client(), config)
		for len(kit.Must(c.Poll(r.ctx, 10))(t)) == 0 {
		}
		kit.Advance(time.Minute)
		r.joinAtEnd(r.client(), "")
		kit.Eq(t, "slowest reader", r.takes(lines0, 0).Reader, "new")
	})
}

// A seek before the first poll is a start too (C8).
func TestOnlyGroupSeeksToTheEnd(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		config := stream.ConsumerConfig{Group: "new", Topics: []string{"lines"}, Reset: stream.ResetEarliest, ManualCommit: true}
		c := rig.NewConsumer(t, r.eng, config)
		r.ok(c.SeekToEnd())
		kit.Must(c.Poll(r.ctx, 10))(t)
		kit.Advance(untilBoundsAreKnown)
		r.takes(lines0, 4)
	})
}

func TestCommitInsideABatchMakesRoom(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		p := r.manual(stream.ProducerConfig{Linger: time.Second})
		kit.Must(p.ProduceAll(r.ctx, slices.Repeat([]stream.Record{*line(lines0, "filler")}, 10), nil))(t)
		r.commit("g", lines0, 9)
		r.takes(lines0, 3)
	})
}

// A reader that keeps up commits before its finished records fill the bound, and not much more often than that takes (C8).
func TestAutomaticCommitsKeepRoom(t *testing.T) {
	loops := map[string]func(context.Context, stream.Consumer){
		"Records": func(ctx context.Context, c stream.Consumer) {
			for range c.Records(ctx) {
			}
		},
		"Batches": func(ctx context.Context, c stream.Consumer) {
			for range c.Batches(ctx, 5, 20*time.Millisecond) {
			}
		},
		"Poll": func(ctx context.Context, c stream.Consumer) {
			for ctx.Err() == nil {
				_, _ = c.Poll(ctx, 100) // it fails only at the end
			}
		},
	}
	for name, loop := range loops {
		t.Run(name, func(t *testing.T) {
			withBoundedTopic(t, func(t *testing.T, r *queueRig) {
				r.ok(r.admin().AlterTopic(r.ctx, "lines", map[string]string{boundName: "40000"}))
				commits := new(commitCounter)
				c := rig.NewConsumer(t, r.client(), stream.ConsumerConfig{
					Group: "g", Topics: []string{"lines"}, MaxWait: time.Second, Interceptors: []stream.ConsumerInterceptor{commits},
				})
				ctx, stop := context.WithCancel(r.ctx)
				var running sync.WaitGroup
				running.Go(func() { loop(ctx, c) })
				defer running.Wait()
				defer stop()
				kit.Advance(5 * time.Second)

				p := r.failing()
				for range 200 {
					kit.Must(p.ProduceSync(r.ctx, line(lines0, "filler")))(t)
					kit.Advance(10 * time.Millisecond)
				}
				if n := commits.Load(); n > 25 {
					t.Errorf("%d commits for 21 quarters of the bound", n)
				}
			})
		})
	}
}

type commitCounter struct{ atomic.Int64 }

func (*commitCounter) OnConsume([]stream.Record) {}
func (c *commitCounter) OnCommit(stream.Offsets) { c.Add(1) }

// A loop that has fetched the whole backlog gives room back while it works on that, but not for the record in its body.
func TestAutomaticCommitWithinAFetch(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		c := rig.NewConsumer(t, r.client(), stream.ConsumerConfig{Group: "g", Topics: []string{"lines"}})
		for record, err := range c.Records(r.ctx) {
			r.ok(err)
			if record.Offset == 2 {
				r.takes(lines0, 2)
				return
			}
		}
	})
}
