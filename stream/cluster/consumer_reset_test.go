package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// observer has what a client has logged, and its calls of RecordsSkipped.
type observer struct {
	kit.Log
	events kit.Log
}

func (o *observer) recordsSkipped(group string, tp stream.TopicPartition, from, to, removed int64) {
	fmt.Fprintf(&o.events, "%s %s %d-%d %d;", group, tp, from, to, removed)
}

// observed runs a scenario in virtual time, on an engine with these options and on a client of it.
func observed(t *testing.T, options stream.Options, s func(t *testing.T, c stream.Client, o *observer)) {
	t.Run("memory", func(t *testing.T) {
		o := new(observer)
		options := options
		options.Logger = o.Logger()
		options.Events.RecordsSkipped = o.recordsSkipped
		streamtest.Run(t, func(t *testing.T, e *stream.Engine) { s(t, e, o) }, streamtest.WithOptions(options))
	})
	t.Run("wire", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			o := new(observer)
			b := streamtest.Kafka(t, streamtest.WithOptions(options))
			s(t, connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial, Logger: o.Logger(), RecordsSkipped: o.recordsSkipped}), o)
		})
	})
}

func explanation(t *testing.T, c stream.Client, group string) string {
	t.Helper()
	return fmt.Sprint(kit.Must(c.Admin().Explain(t.Context(), group))(t))
}

func awaitOffsets(t *testing.T, c stream.Client, group string, partitions int) {
	t.Helper()
	kit.Await(t, hang, "the group has stored where it starts", func() bool {
		gs, err := c.Admin().Groups(t.Context(), group)
		return err == nil && len(gs[0].Offsets) == partitions
	})
}

// processFromTheEnd runs Process for group g on topic t, with ResetLatest. end stops it and returns its error.
func processFromTheEnd(t *testing.T, c stream.Client, fn func([]stream.Record) error) (end func() error, ended <-chan struct{}) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	var err error
	go func() {
		defer close(done)
		err = c.Process(ctx, stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "starts"},
			Consumer: stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}},
		}, func(_ context.Context, _ stream.Txn, rs []stream.Record) error { return fn(rs) })
	}()
	end = func() error {
		cancel()
		<-done
		return err
	}
	t.Cleanup(func() { _ = end() })
	return end, done
}

// Process skips nothing that has come since its first start: neither the batch that it failed on, nor the records of quiet partitions.
func TestProcessStoresWhereItStarts(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 3)
		fill(t, c, tp("t", 1), 100, 102)
		end, ended := processFromTheEnd(t, c, func([]stream.Record) error { return errBoom })
		awaitOffsets(t, c, "g", 3)
		fill(t, c, tp("t", 2), 0, 1)
		kit.Receive(t, hang, "Process fails", ended)
		kit.Is(t, end(), errBoom)
		fill(t, c, tp("t", 0), 1, 2)
		fill(t, c, tp("t", 1), 2, 3)

		var seen sync.Map
		end, _ = processFromTheEnd(t, c, func(rs []stream.Record) error {
			for _, value := range values(rs) {
				seen.Store(value, true)
			}
			return nil
		})
		streamtest.WaitCaughtUp(t, c, "g", "t")
		kit.Is(t, end(), context.Canceled)
		var got []string
		for value := range seen.Range {
			got = append(got, value.(string))
		}
		slices.Sort(got)
		kit.Eq(t, "records", got, numbers(0, 3))
		offsets := kit.Must(c.Admin().Groups(t.Context(), "g"))(t)[0].Offsets
		kit.Eq(t, "no start has undone a commit", []int64{offsets[tp("t", 0)].Offset, offsets[tp("t", 1)].Offset}, []int64{1, 3})
	})
}

// Automatic commits store the start of every partition before the first record, also if one partition fills the poll.
func TestStartsAreCommittedBeforeTheFirstRecord(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 3)
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}, CommitInterval: time.Hour})
		fill(t, c, tp("t", 0), 0, 2)
		gather(t, co, 1)
		kit.Eq(t, "offsets", len(kit.Must(co.Committed(t.Context()))(t)), 3)
	})
}

// A partition that was added while the group was down is read from its start, however the group commits.
func TestPartitionAddedWhileTheGroupIsDown(t *testing.T) {
	for _, isManual := range []bool{false, true} {
		t.Run(fmt.Sprint("manual=", isManual), func(t *testing.T) {
			everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
				create(t, c, "t", 2)
				config := stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}, ManualCommit: isManual}
				co := newConsumer(t, c, config)
				fill(t, c, tp("t", 0), 0, 1)
				kit.Check(t, co.CommitRecords(t.Context(), gather(t, co, 1)...))
				kit.Check(t, co.Close(t.Context()))

				kit.Check(t, c.Admin().AddPartitions(t.Context(), "t", 4))
				fill(t, c, tp("t", 3), 1, 4)
				kit.Eq(t, "records", values(gather(t, newConsumer(t, c, config), 3)), numbers(1, 4))
			})
		})
	}
}

// The records from before a group's first run stay skipped, also in a partition that was added, and a restart warns of the skip.
func TestManualCommitSkipsWithAWarning(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		create(t, c, "t", 1)
		kit.Check(t, c.Admin().AddPartitions(t.Context(), "t", 2))
		fill(t, c, tp("t", 1), 100, 103)
		time.Sleep(time.Second)
		config := stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}, ManualCommit: true}
		co := newConsumer(t, c, config)
		fill(t, c, tp("t", 0), 0, 1)
		kit.Check(t, co.CommitRecords(t.Context(), gather(t, co, 1)...))
		kit.Eq(t, "offsets", len(kit.Must(co.Committed(t.Context()))(t)), 1)
		kit.Check(t, co.Close(t.Context()))

		fill(t, c, tp("t", 1), 103, 105)
		o.Reset()
		co = newConsumer(t, c, config)
		fill(t, c, tp("t", 1), 1, 2)
		kit.Eq(t, "records", values(gather(t, co, 1)), numbers(1, 2))
		kit.Contains(t, o.String(), `level=WARN msg="skipping the records so far`, "group=g partition=t-1 skipped=5")
	})
}

// A group whose next records have been removed follows its Reset, and says how many it skips and why.
func TestSkipOfRemovedRecordsIsReported(t *testing.T) {
	for reset, next := range map[stream.Reset]int{stream.ResetLatest: 50, stream.ResetNearest: 13, stream.ResetEarliest: 13} {
		t.Run(fmt.Sprint("reset=", reset), func(t *testing.T) {
			observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
				ctx := t.Context()
				create(t, c, "t", 1)
				fill(t, c, tp("t", 0), 0, 50)
				kit.Check(t, c.Admin().SetOffsets(ctx, "g", stream.Offsets{tp("t", 0): {Offset: 10}}))
				kit.Check(t, c.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp("t", 0): 13}))
				kit.Contains(t, explanation(t, c, "g"), "3 offsets from the committed one on have been removed")

				co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: reset})
				got := values(kit.Must(co.Poll(ctx, 100))(t))
				fill(t, c, tp("t", 0), 50, 51)
				got = append(got, values(gather(t, co, 51-next-len(got)))...)
				kit.Eq(t, "records", got, numbers(next, 51))
				kit.Eq(t, "events", o.events.String(), fmt.Sprintf("g t-0 10-%d 3;", next))
				kit.Eq(t, "counter", c.Metrics().SkippedRecords, map[string]int64{"g": int64(next - 10)})
				kit.Contains(t, o.String(), `level=WARN msg="skipping records`, fmt.Sprintf("skipped=%d removed=3", next-10))
				kit.Contains(t, explanation(t, c, "g"), fmt.Sprintf("it skipped %d offsets from 10 on", next-10), "3 of them")
			})
		})
	}
}

// ResetNearest starts a new group at the end, and a Seek before the oldest record is no loss.
func TestResetNearest(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 5)
		kit.Check(t, c.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{tp("t", 0): 2}))
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetNearest})
		fill(t, c, tp("t", 0), 5, 6)
		kit.Eq(t, "of a new group", values(gather(t, co, 1)), numbers(5, 6))
		kit.Check(t, co.Seek(tp("t", 0), 0))
		kit.Eq(t, "after a Seek", values(gather(t, co, 4)), numbers(2, 6))
		kit.Eq(t, "skips", len(c.Metrics().SkippedRecords), 0)
	})
}

// The offsets of a consumer with Assign stay while it runs on a quiet topic, and expire after it has closed.
func TestOffsetsOfAQuietAssignmentStay(t *testing.T) {
	const retention = 20 * time.Minute
	observed(t, stream.Options{OffsetRetention: retention}, func(t *testing.T, c stream.Client, _ *observer) {
		ctx := t.Context()
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 3)
		config := stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, ManualCommit: true, MinBytes: 2, MaxWait: 20 * time.Second}
		co := newConsumer(t, c, config)
		kit.Check(t, co.Assign(tp("t", 0)))
		gather(t, co, 3)
		kit.Check(t, co.CommitOffsets(ctx, stream.Offsets{tp("t", 0): {Offset: 3, Metadata: "mine"}}))
		for end := time.Now().Add(2 * retention); time.Now().Before(end); time.Sleep(time.Minute) {
			kit.Must(co.Poll(ctx, 1))(t)
		}
		at := kit.Must(co.Committed(ctx))(t)[tp("t", 0)]
		kit.Eq(t, "the commit", fmt.Sprint(at.Offset, " ", at.Metadata), "3 mine")

		kit.Check(t, co.Close(ctx))
		time.Sleep(2 * retention)
		_, err := c.Admin().Groups(ctx, "g")
		kit.Is(t, err, stream.ErrUnknownGroup)
	})
}

// Aborted records are no lag of a group, but those of an open transaction are.
func TestGroupLagLeavesOutAbortedRecords(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		kit.Check(t, c.Admin().SetOffsets(ctx, "g", stream.Offsets{tp("t", 0): {Offset: 2}}))
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "lag"})
		send := func(n int) stream.Txn {
			tx := kit.Must(p.Begin(ctx))(t)
			kit.Must(tx.ProduceAll(ctx, slices.Repeat([]stream.Record{{Topic: "t"}}, n), nil))(t)
			return tx
		}
		lag := func() stream.Lag { return kit.Must(c.Admin().Groups(ctx, "g"))(t)[0].Lag[tp("t", 0)] }
		kit.Check(t, send(30).Abort(ctx))
		kit.Eq(t, "behind an abort", lag(), stream.Lag{})
		tx := send(4)
		kit.Eq(t, "with an open transaction", lag().Records, 4)
		kit.Check(t, tx.Commit(ctx))
		kit.Eq(t, "after its commit", lag().Records, either[int64](c, 4, 5)) // a cluster counts the marker
	})
}

// An idle Process commits past the marker behind its last input, so that the marker's removal does not make its next run jump.
func TestProcessCommitsPastMarkers(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		ctx := t.Context()
		create(t, c, "t", 1)
		end, _ := processFromTheEnd(t, c, func([]stream.Record) error { return nil })
		awaitOffsets(t, c, "g", 1)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "input"})
		for _, finish := range []func(stream.Txn, context.Context) error{stream.Txn.Commit, stream.Txn.Abort} {
			tx := kit.Must(p.Begin(ctx))(t)
			kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
			kit.Check(t, finish(tx, ctx))
			time.Sleep(20 * time.Second)
		}
		kit.Is(t, end(), context.Canceled)
		kit.Check(t, c.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp("t", 0): 4}))

		fill(t, c, tp("t", 0), 0, 1)
		_, ended := processFromTheEnd(t, c, func([]stream.Record) error { return errBoom })
		kit.Receive(t, hang, "the record is delivered", ended)
		kit.Eq(t, "events", o.events.String(), "")
	})
}

// Process calls its function only once its start is stored, so a failure of both loses nothing.
func TestProcessWaitsForTheCommitOfItsStart(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		create(t, e, "t", 1)
		streamtest.FailNextCommit(t, e)
		config := stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "starts"},
			Consumer: stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}, Listener: onAssigned(func() { fill(t, e, tp("t", 0), 0, 1) })},
		}
		kit.Is(t, e.Process(t.Context(), config, func(context.Context, stream.Txn, []stream.Record) error { return errBoom }), errBoom)
		_, ended := processFromTheEnd(t, e, func([]stream.Record) error { return errBoom })
		kit.Receive(t, hang, "the record is delivered again", ended)
	})
}

// onAssigned is a listener that hears only of new partitions.
type onAssigned func()

func (f onAssigned) Assigned([]stream.TopicPartition) { f() }
func (onAssigned) Revoked([]stream.TopicPartition)    {}
func (onAssigned) Lost([]stream.TopicPartition)       {}

// An engine reads a topic that was created while its group was down. A cluster cannot know that, and says what it skips.
func TestTopicCreatedWhileTheGroupIsDown(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		create(t, c, "history", 1)
		fill(t, c, tp("history", 0), 0, 5)
		config := stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"history", "t"}}
		co := newConsumer(t, c, config)
		fill(t, c, tp("history", 0), 5, 6)
		gather(t, co, 1)
		kit.Check(t, errors.Join(co.Commit(t.Context()), co.Close(t.Context())))
		kit.Eq(t, "skips of a new group", len(c.Metrics().SkippedRecords), 0)

		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 100)
		co = newConsumer(t, c, config)
		fill(t, c, tp("t", 0), 100, 101)
		first := either(c, 0, 100)
		kit.Eq(t, "records", values(gather(t, co, 101-first)), numbers(first, 101))
		kit.Eq(t, "skips", c.Metrics().SkippedRecords["g"], int64(first))
		kit.Eq(t, "warnings", o.Count(`subscription is unknown" group=g partition=t-0 skipped=100`), either(c, 0, 1))
	})
}

// On a cluster the skip also counts if the topic is the group's only one, or if another member has started first.
func TestSkipInDoubtIsCounted(t *testing.T) {
	for _, hasOtherMember := range []bool{false, true} {
		observed(t, stream.Options{}, func(t *testing.T, c stream.Client, _ *observer) {
			create(t, c, "other", 1)
			config := stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}}
			if hasOtherMember {
				config.Topics = []string{"t", "other"}
			}
			first := newConsumer(t, c, config)
			kit.Must(first.Poll(t.Context(), 1))(t)
			kit.Check(t, first.Close(t.Context()))
			create(t, c, "t", 1)
			fill(t, c, tp("t", 0), 0, 100)
			if hasOtherMember {
				streamtest.Go(t, func(ctx context.Context) error {
					for _, err := range newConsumer(t, c, stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"other"}}).Records(ctx) {
						return err
					}
					return nil
				})
				time.Sleep(10 * time.Second)
			}

			co := newConsumer(t, c, config)
			fill(t, c, tp("t", 0), 100, 101)
			kit.Eq(t, "the first record", values(gather(t, co, 1))[0], either(c, "0", "100"))
			kit.Eq(t, "skips", c.Metrics().SkippedRecords["g"], either[int64](c, 0, 100))
		})
	}
}

// An engine knows that only a marker is gone. A cluster does not, and names the Reset that would have gone on.
func TestRemovedMarker(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		ctx := t.Context()
		create(t, c, "t", 1)
		tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "input"}).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		kit.Check(t, tx.Commit(ctx))
		kit.Check(t, c.Admin().SetOffsets(ctx, "g", stream.Offsets{tp("t", 0): {Offset: 1}}))
		kit.Check(t, c.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp("t", 0): 2}))
		fill(t, c, tp("t", 0), 0, 100)

		config := stream.ConsumerConfig{Group: "g", Reset: stream.ResetLatest, Topics: []string{"t"}, ManualCommit: true}
		co := newConsumer(t, c, config)
		kit.Eq(t, "records", len(kit.Must(co.Poll(ctx, 100))(t)), either(c, 100, 0))
		kit.Eq(t, "warnings", o.Count("the default Reset would continue"), either(c, 0, 1))
		kit.Check(t, co.Close(ctx))

		config.Reset = stream.ResetDefault
		kit.Eq(t, "records with the default Reset", values(gather(t, newConsumer(t, c, config), 100)), numbers(0, 100))
	})
}
