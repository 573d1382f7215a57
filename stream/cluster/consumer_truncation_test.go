package cluster_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// lossCounter counts the logged messages about lost records.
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
				kit.ErrorOf(t, "a lost record", co.CommitRecords(t.Context(), read[3]), stream.ErrOffsetOutOfRange)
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

// onThreeEpochs runs fn with six records in t-0, two from each leader. It passes them.
func onThreeEpochs(t *testing.T, fn func(t *testing.T, k *kfake.Cluster, c stream.Client, rs []stream.Record)) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		for epoch := range 3 { // a commit of epoch 0 would count as one without an epoch
			k.ShufflePartitionLeaders()
			fill(t, c, tp("t", 0), 2*epoch, 2*epoch+2)
		}
		fn(t, k, c, drain(t, c, stream.ReadUncommitted, tp("t", 0)))
	})
}

// commitAsAnotherClient stores an offset of t-0 for the group g, with an epoch that nothing checks.
func commitAsAnotherClient(t *testing.T, c stream.Client, offset int64, epoch int32) {
	at := stream.OffsetMetadata{Offset: offset, LeaderEpoch: epoch}
	kit.Check(t, cluster.CommitUnchecked(t.Context(), c, "g", stream.Offsets{tp("t", 0): at}))
}

// A consumer that starts at a committed offset notices that the records before it have been replaced. It reads nothing
// until the leader has told it where the epoch ends.
func TestLostTailBehindCommittedOffset(t *testing.T) {
	onThreeEpochs(t, func(t *testing.T, k *kfake.Cluster, c stream.Client, rs []stream.Record) {
		commitAsAnotherClient(t, c, 5, rs[3].LeaderEpoch)
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetForLeaderEpoch}, Err: kerr.UnknownLeaderEpoch, Count: 2})
		kit.Eq(t, "records", values(gather(t, newConsumer(t, c, memberConfig()), 2)), numbers(4, 6))
	})
}

// A consumer keeps a position that a fetch calls out of range, as long as the leader has not confirmed that.
func TestOutOfRangeThatIsNotConfirmed(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		fill(t, c, tp("t", 0), 0, 2)
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest})
		gather(t, co, 2)
		time.Sleep(time.Second) // the last fetch ends
		fill(t, c, tp("t", 0), 2, 3)
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Partitions: []int32{0}, Err: kerr.OffsetOutOfRange})
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Partitions: []int32{0}})
		kit.Eq(t, "records", values(gather(t, co, 1)), numbers(2, 3))
	})
}

// waysToCommit commit offsets that the program has chosen. co is the only member of the group g.
var waysToCommit = map[string]func(t *testing.T, c stream.Client, co stream.Consumer, o stream.Offsets){
	"CommitOffsets": func(t *testing.T, _ stream.Client, co stream.Consumer, o stream.Offsets) {
		kit.Check(t, co.CommitOffsets(t.Context(), o))
	},
	"CommitAsync": func(t *testing.T, _ stream.Client, co stream.Consumer, o stream.Offsets) {
		done := make(chan error)
		co.CommitAsync(o, func(_ stream.Offsets, err error) { done <- err })
		kit.Check(t, <-done)
	},
	"CommitRecords": func(t *testing.T, _ stream.Client, co stream.Consumer, o stream.Offsets) {
		at := o[tp("t", 0)]
		last := stream.Record{Topic: "t", Offset: at.Offset - 1, LeaderEpoch: at.LeaderEpoch}
		kit.Check(t, co.CommitRecords(t.Context(), last))
	},
	"SendOffsets": func(t *testing.T, c stream.Client, co stream.Consumer, o stream.Offsets) {
		tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"}).Begin(t.Context()))(t)
		kit.Check(t, tx.SendOffsets(t.Context(), co.Group(), o))
		kit.Check(t, tx.Commit(t.Context()))
	},
	"SetOffsets": func(t *testing.T, c stream.Client, co stream.Consumer, o stream.Offsets) {
		kit.Check(t, co.Close(t.Context()))
		kit.Check(t, c.Admin().SetOffsets(t.Context(), "g", o))
	},
}

// A commit keeps an epoch only if that is known to reach its offset, whatever the consumer has read.
func TestCommitSendsNoStaleEpoch(t *testing.T) {
	kit.Slow(t)
	for name, commit := range waysToCommit {
		t.Run(name, func(t *testing.T) {
			onThreeEpochs(t, func(t *testing.T, k *kfake.Cluster, c stream.Client, rs []stream.Record) {
				stored := func(read int, offset int64, epoch int32) int32 {
					kit.Check(t, c.Admin().SetOffsets(t.Context(), "g", stream.Offsets{tp("t", 0): {}}))
					co := newConsumer(t, c, memberConfig())
					gather(t, co, read)
					commit(t, c, co, stream.Offsets{tp("t", 0): {Offset: offset, LeaderEpoch: epoch}})
					kit.Check(t, co.Close(t.Context()))
					return kit.Must(c.Admin().Groups(t.Context(), "g"))(t)[0].Offsets[tp("t", 0)].LeaderEpoch
				}
				second := rs[3].LeaderEpoch
				for _, read := range []int{0, 4, 6} {
					kit.Eq(t, "an epoch that reaches the offset", stored(read, 4, second), second)
					kit.Eq(t, "one that ends before it", stored(read, 5, second), -1)
				}

				k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetForLeaderEpoch}, Err: kerr.NotLeaderForPartition, Count: -1})
				kit.Eq(t, "one that the leader does not confirm", stored(0, 4, second), -1)
				if name != "SetOffsets" {
					kit.Eq(t, "one that the consumer has seen", stored(2, 2, rs[1].LeaderEpoch), rs[1].LeaderEpoch)
				}
			})
		})
	}
}

// A program that advances the offsets in the map from Committed goes on where it was, across changes of the leader.
func TestCommitOfAnEditedOffset(t *testing.T) {
	work := func(t *testing.T, c stream.Client, first, end int) {
		fill(t, c, tp("t", 0), first, end)
		co := newConsumer(t, c, memberConfig())
		progress := kit.Must(co.Committed(t.Context(), tp("t", 0)))(t)
		rs := gather(t, co, end-first)
		kit.Eq(t, "records", values(rs), numbers(first, end))
		at, ok := progress[tp("t", 0)]
		if !ok {
			at.LeaderEpoch = rs[0].LeaderEpoch
		}
		at.Offset = int64(end)
		kit.Check(t, co.CommitOffsets(t.Context(), stream.Offsets{tp("t", 0): at}))
		kit.Check(t, co.Close(t.Context()))
	}
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		for first := 0; first < 40; first += 10 {
			k.ShufflePartitionLeaders()
			work(t, c, first, first+10)
		}
	})
}

// A group that has stored a stale epoch goes back once. Its next commit mends that, even one of the same offset.
func TestStaleEpochHeals(t *testing.T) {
	for _, manual := range []bool{true, false} {
		onThreeEpochs(t, func(t *testing.T, _ *kfake.Cluster, c stream.Client, rs []stream.Record) {
			commitAsAnotherClient(t, c, 6, rs[1].LeaderEpoch)
			cfg := memberConfig()
			cfg.ManualCommit = manual
			co := newConsumer(t, c, cfg)
			stale := kit.Must(co.Committed(t.Context(), tp("t", 0)))(t)
			kit.Eq(t, "records", values(gather(t, co, 4)), numbers(2, 6))
			if manual {
				kit.Check(t, co.CommitOffsets(t.Context(), stale))
			}
			kit.Must(co.PollInto(t.Context(), nil))(t)
			kit.Check(t, co.Close(t.Context()))

			fill(t, c, tp("t", 0), 6, 7)
			kit.Eq(t, "records at the next start", values(gather(t, newConsumer(t, c, cfg), 1)), numbers(6, 7))
		})
	}
}

// Process notices a loss also before input that it is about to repeat, and reads all records that have replaced it.
func TestProcessRepeatsInputAfterALostTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t, streamtest.WithOptions(stream.Options{SyncInterval: time.Hour}))
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 1)
		unsynced := newProducer(t, b.Engine, stream.ProducerConfig{Acks: stream.AcksWritten})
		write := func() { kit.Must(unsynced.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t) }
		write()
		write()

		// A commit would sync the log, so the member starts behind the first two records without one.
		cfg := stream.ProcessConfig{Producer: stream.ProducerConfig{TransactionalID: "tx"}, Consumer: memberConfig()}
		cfg.Consumer.Reset = stream.ResetLatest
		inputs, outcomes := make(chan []string), make(chan error)
		stop := startProcess(t, c, cfg, func(_ context.Context, _ stream.Txn, rs []stream.Record) error {
			inputs <- values(rs)
			return <-outcomes
		})
		time.Sleep(10 * time.Second)
		write()
		kit.Eq(t, "records of the first input", len(<-inputs), 1)

		fill(t, streamtest.PowerCut(t, b.Engine), tp("t", 0), 0, 4)
		outcomes <- stream.ErrTxnAborted
		input := <-inputs
		outcomes <- nil
		stop()
		kit.Eq(t, "the repeated input", input, numbers(0, 4))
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
