package cluster_test

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// lossCounter counts the log messages about lost records.
type lossCounter struct{ atomic.Int32 }

func (n *lossCounter) logger() *slog.Logger { return slog.New(slog.NewTextHandler(n, nil)) }

func (n *lossCounter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "the log has lost records") {
		n.Add(1)
	}
	return len(line), nil
}

// A consumer notices that records it has read are lost, even if others have their offsets by now. It says so, reads
// those others whatever its reset policy, and refuses to commit a lost record.
func TestLostTail(t *testing.T) {
	for name, replacements := range map[string]int{
		"the log has grown past the position": 10,
		"the position is out of range":        1,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := streamtest.Kafka(t)
				var losses lossCounter
				c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial, Logger: losses.logger()})
				create(t, c, "t", 1)
				fill(t, c, tp("t", 0), 0, 3)
				unsynced := newProducer(t, b.Engine, stream.ProducerConfig{Acks: stream.AcksWritten})
				tail := []stream.Record{{Topic: "t"}, {Topic: "t"}, {Topic: "t"}}
				kit.Must(unsynced.ProduceAll(t.Context(), tail, nil))(t)

				co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Reset: stream.ResetNone, ManualCommit: true})
				kit.Check(t, co.Assign(tp("t", 0)))
				kit.Check(t, co.Seek(tp("t", 0), 0))
				read := gather(t, co, 6)
				restarted := streamtest.PowerCut(t, b.Engine)
				end := 3 + replacements
				fill(t, restarted, tp("t", 0), 3, end)

				got := gather(t, co, replacements)
				kit.Eq(t, "records", values(got), numbers(3, end))
				synctest.Wait()
				kit.Eq(t, "log messages", losses.Load(), 1)
				is(t, "a lost record", co.CommitRecords(t.Context(), read[3]), stream.ErrOffsetOutOfRange)
				kit.Check(t, co.CommitRecords(t.Context(), read[2], got[0]))
			})
		})
	}
}

// A new leader that has all records moves no position, also one behind a transaction's marker.
func TestNewLeaderWithoutLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		var losses lossCounter
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial, Logger: losses.logger()})
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 1)
		eng := streamtest.Restart(t, b.Engine)
		kit.Check(t, begin(t, newProducer(t, eng, stream.ProducerConfig{TransactionalID: "tx"})).Abort(t.Context()))
		co := newConsumer(t, c, stream.ConsumerConfig{
			Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, Topics: []string{"t"},
		})
		gather(t, co, 1)
		fill(t, streamtest.Restart(t, eng), tp("t", 0), 1, 2)
		kit.Eq(t, "records", values(gather(t, co, 1)), numbers(1, 2))
		synctest.Wait()
		kit.Eq(t, "log messages", losses.Load(), 0)
	})
}

// A consumer that starts at a committed offset notices that the records before it have been replaced.
func TestLostTailBehindCommittedOffset(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		at := tp("t", 0)
		for epoch := range 3 { // a commit of epoch 0 would count as one without an epoch
			fill(t, c, at, 2*epoch, 2*epoch+2)
			k.ShufflePartitionLeaders()
		}
		fourth := drain(t, c, stream.ReadUncommitted, at)[3]
		beyondItsEpoch := stream.Offsets{at: {Offset: 5, LeaderEpoch: fourth.LeaderEpoch}}
		committer := newConsumer(t, c, stream.ConsumerConfig{Group: "g", ManualCommit: true})
		kit.Check(t, committer.Assign(at))
		kit.Check(t, committer.CommitOffsets(t.Context(), beyondItsEpoch))
		member := newConsumer(t, c, memberConfig())
		kit.Eq(t, "records", values(gather(t, member, 2)), numbers(4, 6))
		kit.Check(t, member.Close(t.Context()))

		// An offset that is raised to skip records may keep its epoch.
		kit.Check(t, c.Admin().SetOffsets(t.Context(), "g", beyondItsEpoch))
		kit.Eq(t, "records after SetOffsets", values(gather(t, newConsumer(t, c, memberConfig()), 1)), numbers(5, 6))
	})
}

// Without an epoch, the end of the log does not tell where the loss begins. The reset policy then decides.
func TestLostTailWithoutAnEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 1)
		unsynced := newProducer(t, b.Engine, stream.ProducerConfig{Acks: stream.AcksWritten})
		kit.Must(unsynced.ProduceAll(t.Context(), []stream.Record{{Topic: "t"}, {Topic: "t"}, {Topic: "t"}}, nil))(t)
		co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest})
		kit.Check(t, co.Assign(tp("t", 0)))
		kit.Check(t, co.SeekToEnd())

		fill(t, streamtest.PowerCut(t, b.Engine), tp("t", 0), 0, 2)
		kit.Eq(t, "records", values(gather(t, co, 2)), numbers(0, 2))
	})
}
