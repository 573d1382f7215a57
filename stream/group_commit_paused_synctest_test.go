package stream_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// commits are the ways in which automatic commits come about.
var commits = map[string]func(t *testing.T, eng *stream.Engine, m *member){
	"interval": func(t *testing.T, eng *stream.Engine, m *member) {
		time.Sleep(time.Minute)
		m.turn(t)
	},
	"Close":       func(t *testing.T, eng *stream.Engine, m *member) { testkit.Check(t, m.Close(t.Context())) },
	"Unsubscribe": func(t *testing.T, eng *stream.Engine, m *member) { testkit.Check(t, m.Unsubscribe()) },
	"rebalance": func(t *testing.T, eng *stream.Engine, m *member) {
		newMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{stream.RangeAssignor()}})
		_, _ = m.Poll(t.Context(), 1) // gives up everything, and meets the damage again if that comes back to it
	},
}

// E5: an automatic commit covers what was read of a partition that polls pass over: one that is paused, and one that is
// damaged behind what was read. Neither keeps the commit from the others.
func TestAutomaticCommitCoversPartitionsThatArePassedOver(t *testing.T) {
	for name, commit := range commits {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWreck(t)
				defer w.close()
				small(t, w.open(), "a", 3)
				damaged, paused, good := tp("a", 0), tp("a", 1), tp("a", 2)
				w.write(damaged, 0, 100)
				w.write(paused, 0, 20)
				w.write(good, 0, 20)
				w.close()
				b := w.batch(damaged, 37)
				w.flip(b.file, b.pos+b.size-2)
				eng := w.open()
				m := newMember(t, eng, stream.ConsumerConfig{
					CommitInterval: time.Minute, Assignors: []stream.Assignor{stream.RangeAssignor()},
				})
				var failed *stream.PartitionError
				for range 10 {
					if _, err := m.Poll(t.Context(), 0); err != nil && !errors.As(err, &failed) {
						t.Fatal(err)
					}
				}
				if failed == nil || failed.TopicPartition != damaged {
					t.Fatalf("error %v", failed)
				}
				m.Pause(paused)
				w.write(paused, 20, 30)
				w.write(good, 20, 30)
				m.turn(t)
				testkit.Eq(t, "passed over", m.Paused(), []stream.TopicPartition{damaged, paused})
				testkit.Eq(t, "committed before", groupOf(t, eng).Offsets, nil)
				commit(t, eng, m)
				for p, want := range map[stream.TopicPartition]int64{damaged: 37, paused: 20, good: 30} {
					testkit.Eq(t, p.String(), groupOf(t, eng).Offsets[p].Offset, want)
				}
			})
		})
	}
}
