package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// These are the tests of a topic's bound. Each record has a value of 1000 bytes, and the bound is reached with the fourth.

const (
	backlogBound        = 4000
	boundName           = "runnel.max.backlog.bytes"
	boundsNoTopic       = exemption("on Kafka, a topic has no bound")
	untilBoundsAreKnown = time.Second // longer than a measurement is used
)

var lines0, lines1 = rig.TP("lines", 0), rig.TP("lines", 1)

// withBoundedTopic runs fn in an engine and behind a server, with two partitions of the topic "lines".
func withBoundedTopic(t *testing.T, fn func(t *testing.T, r *queueRig)) {
	withRunnelRig(t, boundsNoTopic, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.client().Admin().CreateTopic(r.ctx, "lines", stream.TopicConfig{Partitions: 2, MaxBacklogBytes: backlogBound}))
		fn(t, r)
	})
}

func line(to stream.TopicPartition, text string) *stream.Record {
	return &stream.Record{Topic: to.Topic, Partition: to.Partition, Value: fmt.Appendf(nil, "%-1000s", text)}
}

// manual returns a producer that takes the partition from the record.
func (r *queueRig) manual(c stream.ProducerConfig) stream.Producer {
	c.Partitioner = stream.ManualPartitioner()
	return rig.NewProducer(r.t, r.client(), c)
}

func (r *queueRig) failing() stream.Producer {
	return r.manual(stream.ProducerConfig{FailWhenFull: true})
}

// fillUp sends lines until one is refused, and returns their number and the refusal.
func (r *queueRig) fillUp(to stream.TopicPartition) (stored int, full *stream.FullError) {
	r.t.Helper()
	p := r.failing()
	defer p.Close(r.ctx)
	for ; stored < 1000; stored++ {
		if _, err := p.ProduceSync(r.ctx, line(to, "filler")); err != nil {
			return stored, r.asFull(err)
		}
	}
	r.t.Fatalf("%s takes %d records", to, stored)
	return 0, nil
}

// asFull checks that err is a refusal without an effect.
func (r *queueRig) asFull(err error) *stream.FullError {
	r.t.Helper()
	full, ok := errors.AsType[*stream.FullError](err)
	if !ok || !errors.Is(err, stream.ErrFull) || errors.Is(err, stream.ErrOutcomeUnknown) {
		r.t.Fatalf("error %v, want a certain FullError", err)
	}
	return full
}

func (r *queueRig) takes(to stream.TopicPartition, want int) *stream.FullError {
	r.t.Helper()
	stored, full := r.fillUp(to)
	kit.Eq(r.t, "records that fit", stored, want)
	return full
}

// texts returns the texts of a partition's lines, without the fillers.
func (r *queueRig) texts(of stream.TopicPartition) (texts []string) {
	for _, value := range rig.Values(rig.ReadAll(r.t, r.eng, of)) {
		if text := strings.TrimSpace(value); text != "filler" {
			texts = append(texts, text)
		}
	}
	return texts
}

// commitAll moves a group to the end of a partition.
func (r *queueRig) commitAll(group string, p stream.TopicPartition) {
	r.commit(group, p, rig.EndOf(r.t, r.eng, p))
}

// inBackground starts a call, and returns when that is blocked or done.
func inBackground(call func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	synctest.Wait()
	return result
}

func (r *queueRig) sendInBackground(ctx context.Context, s stream.Sender, record *stream.Record) <-chan error {
	return inBackground(func() error { return errorOf(s.ProduceSync(ctx, record)) })
}

func errorOf[T any](_ T, err error) error { return err }

// The backlog is what the slowest reader has not committed, or all without a reader, in each partition by itself. A commit makes room at
// once (C6).
func TestBacklogOfTheSlowestReader(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		full := r.takes(lines0, 4)
		kit.Eq(t, "refusal", *full, stream.FullError{Bound: "MaxBacklogBytes", Limit: backlogBound, Topic: "lines", RetryAfter: time.Second})
		kit.Contains(t, full.Error(), "lines-0", "no group reads it")
		kit.Eq(t, "is retriable", stream.IsRetriable(full), true)

		r.commit("fast", lines0, 4)
		r.commit("slow", lines0, 1)
		kit.Eq(t, "slowest reader", r.takes(lines0, 1).Reader, "slow")
		r.commit("slow", lines0, 5)
		kit.Eq(t, "slowest reader", r.takes(lines0, 3).Reader, "fast")
		r.ok(r.admin().DeleteGroup(r.ctx, "fast"))
		kit.Eq(t, "slowest reader", r.takes(lines0, 1).Reader, "slow")

		// A group that reads the topic also counts in a partition in which it has no offset.
		r.commit("other", lines1, 0)
		r.commitAll("slow", lines0)
		kit.Advance(untilBoundsAreKnown)
		r.takes(lines0, 4)
		r.commitAll("slow", lines0)
		kit.Eq(t, "slowest reader", r.takes(lines0, 0).Reader, "other")
		kit.Eq(t, "partition", r.takes(lines1, 4).Partition, 1)
		kit.Contains(t, kit.Must(r.eng.Explain(r.ctx, "slow", lines0))(t)[0].Text, "is full", "group other has committed nothing")

		r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{lines0: 13}))
		kit.Advance(untilBoundsAreKnown)
		r.takes(lines0, 4)

		m := r.eng.Metrics()
		kit.Eq(t, "refused", m.ByTopic["lines"].Refused, 8)
		kit.Eq(t, "bound", m.ByTopic["lines"].MaxBacklogBytes, backlogBound)
		kit.Eq(t, "failed", r.client().Metrics().Producers[""].Failed, 0)
		if lag := m.Groups["slow"].LagBytes; lag < 8*1000 || lag > 8*1100+10<<10 {
			t.Errorf("a lag of %d bytes for 4 records in each partition", lag)
		}
	})
}

// A subscriber counts as a reader before its first commit.
func TestSubscriberKeepsTheBacklog(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		r.commitAll("old", lines0)
		c := rig.NewConsumer(t, r.eng, stream.ConsumerConfig{Group: "new", Topics: []string{"lines"}, Reset: stream.ResetEarliest, ManualCommit: true})
		rig.Poll(t, c, 10)
		kit.Advance(untilBoundsAreKnown)
		r.takes(lines0, 4)
		r.commitAll("old", lines0)
		kit.Eq(t, "slowest reader", r.takes(lines0, 0).Reader, "new")
		rig.Poll(t, c, 10)
		kit.Contains(t, kit.Must(r.eng.Explain(r.ctx, "new", lines0))(t)[0].Text, "commit interval")
		r.ok(c.Commit(r.ctx))
		r.takes(lines0, 4)
	})
}

// A call waits for room, and has had no effect if its context ends first.
func TestCallWaitsForRoom(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		p := r.manual(stream.ProducerConfig{})
		brief, cancel := context.WithTimeout(r.ctx, 3333*time.Millisecond)
		defer cancel()
		impatient := r.sendInBackground(brief, p, line(lines0, "impatient"))
		patient := r.sendInBackground(r.ctx, p, line(lines0, "patient"))
		kit.Must(p.ProduceSync(r.ctx, line(lines1, "elsewhere")))(t)

		err := <-impatient
		r.asFull(err)
		kit.Is(t, err, context.DeadlineExceeded)
		kit.Advance(time.Minute)
		kit.Eq(t, "calls that have returned", len(patient), 0)
		r.commitAll("g", lines0)
		r.ok(<-patient)
		kit.Eq(t, "stored", r.texts(lines0), []string{"patient"})
	})
}

// Calls get room in the order of their arrival, one for each record that is committed, and before a call that has not waited (C6).
func TestWaitingCallsTakeTurns(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		logged := r.logTo()
		r.ok(r.admin().CreateTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: backlogBound}))
		r.takes(lines0, 4)
		var want []string
		for i := range 20 {
			want = append(want, strconv.Itoa(i))
			r.sendInBackground(r.ctx, r.manual(stream.ProducerConfig{}), line(lines0, want[i]))
		}
		kit.Eq(t, "blocked calls", r.eng.Metrics().ByTopic["lines"].Blocked, 20)
		kit.Advance(time.Hour)
		kit.Eq(t, "warnings", strings.Count(logged(), "no room for a minute"), 1)

		for i := range 20 {
			r.commit("g", lines0, int64(i+1))
			r.takes(lines0, 0)
			synctest.Wait()
			kit.Eq(t, "stored", r.texts(lines0), want[:i+1])
		}
	})
}

// Nothing waits for room that can never come, or that its caller no longer wants.
func TestWaitForRoomEnds(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(r *queueRig, p stream.Producer) error
		want error
	}{
		"bound removed": {func(r *queueRig, _ stream.Producer) error {
			return r.admin().AlterTopic(r.ctx, "lines", nil, boundName)
		}, nil},
		"bound raised": {func(r *queueRig, _ stream.Producer) error {
			return errorOf(r.client().Admin().EnsureTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: 1 << 20}))
		}, nil},
		"topic deleted": {func(r *queueRig, _ stream.Producer) error { return r.admin().DeleteTopic(r.ctx, "lines") }, stream.ErrUnknownTopic},
		"producer closed": {func(r *queueRig, p stream.Producer) error {
			brief, cancel := context.WithTimeout(r.ctx, time.Second)
			defer cancel()
			_ = p.Close(brief) // on a cluster the record is buffered, and so fails the call too
			return nil
		}, stream.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			withBoundedTopic(t, func(t *testing.T, r *queueRig) {
				r.takes(lines0, 4)
				p := r.manual(stream.ProducerConfig{})
				result := r.sendInBackground(r.ctx, p, line(lines0, "a"))
				r.ok(c.end(r, p))
				if err := kit.Receive(t, 10*time.Second, "the call", result); !errors.Is(err, c.want) {
					t.Errorf("error %v, want %v", err, c.want)
				}
			})
		})
	}
}

// A call that waits in one partition sends its records for the others first. Otherwise two calls could hold each other's room for ever.
func TestCrossedCallsGetRoom(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		r.takes(lines1, 4)
		p := r.manual(stream.ProducerConfig{})
		call := func(first, second stream.TopicPartition) <-chan error {
			records := []stream.Record{*line(first, strings.Repeat("x", backlogBound)), *line(second, "y")}
			return inBackground(func() error { return errorOf(p.ProduceAll(r.ctx, records, nil)) })
		}
		a, b := call(lines0, lines1), call(lines1, lines0)
		for range 3 {
			r.ok(r.admin().SetOffsets(r.ctx, "g", stream.Offsets{
				lines0: {Offset: rig.EndOf(t, r.eng, lines0)}, lines1: {Offset: rig.EndOf(t, r.eng, lines1)},
			}))
			kit.Advance(time.Second)
		}
		r.ok(errors.Join(kit.Receive(t, time.Second, "a call", a), kit.Receive(t, time.Second, "the other call", b)))
	})
}

// A callback that waited for room would hold up the producer's other callbacks.
func TestCallbackDoesNotWaitForRoom(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.admin().CreateTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: 1}))
		p := r.manual(stream.ProducerConfig{})
		second := make(chan error, 1)
		p.Produce(r.ctx, line(lines0, "a"), func(stream.Receipt, error) { second <- errorOf(p.ProduceSync(r.ctx, line(lines0, "b"))) })
		r.asFull(<-second)
	})
}

// Below the bound a call of any size is accepted, and at the bound none of it is.
func TestBoundIsSoft(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		p := r.failing()
		many := slices.Repeat([]stream.Record{*line(lines0, "filler")}, 3000) // more than a batch
		kit.Must(p.ProduceAll(r.ctx, many, nil))(t)
		many = many[:200]
		before := r.eng.Metrics().ByTopic["lines"].Refused // a server has counted the attempts of the later batches
		results, _ := p.ProduceAll(r.ctx, append(many, *line(lines1, "elsewhere")), nil)
		for _, result := range results[:200] {
			r.asFull(result.Err)
		}
		r.ok(results[200].Err)
		kit.Eq(t, "end", rig.EndOf(t, r.eng, lines0), 3000)
		kit.Eq(t, "refused", r.eng.Metrics().ByTopic["lines"].Refused-before, 200)
	})
}

// Records count from when they are accepted, so a producer cannot get round the bound by buffering them.
func TestBufferedRecordsCount(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.admin().CreateTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: backlogBound}))
		p := r.manual(stream.ProducerConfig{FailWhenFull: true, Linger: time.Minute, BatchSize: 1 << 20})
		for range 100 {
			p.Produce(r.ctx, line(lines0, "filler"), nil)
			kit.Advance(100 * time.Millisecond)
		}
		kit.Is(t, p.Flush(r.ctx), stream.ErrFull)
		kit.Eq(t, "end", rig.EndOf(t, r.eng, lines0), 4)

		// Records that fail give their room back.
		r.commitAll("g", lines0)
		ended, cancel := context.WithCancel(r.ctx)
		cancel()
		_, err := p.ProduceAll(ended, slices.Repeat([]stream.Record{*line(lines0, "cancelled")}, 4), nil)
		kit.Is(t, err, context.Canceled)
		for range 4 {
			kit.Is(t, errorOf(p.ProduceSync(ended, line(lines0, "cancelled"))), context.Canceled)
			kit.Is(t, errorOf(p.ProduceAll(ended, []stream.Record{*line(lines0, "cancelled")}, nil)), context.Canceled)
		}
		r.takes(lines0, 4)

		r.commitAll("g", lines0)
		for range 4 {
			p.Produce(r.ctx, line(lines0, "lost"), func(_ stream.Receipt, err error) { kit.Is(t, err, stream.ErrDiskFull) })
		}
		r.failOps(vfs.OpWrite, "/lines-0/", vfs.ErrNoSpace)
		_ = p.Flush(r.ctx) // the callbacks get the errors
		r.sim.Inject(nil)
		kit.Advance(time.Minute)
		r.takes(lines0, 4)
	})
}

// Far from the bound, batches reserve their room. A producer still gets the whole bound and no more, with records of any sizes.
func TestBulkProducerStopsAtTheBound(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		const bound = 2 << 20
		for i, sizes := range [][]int{{100}, {10, 50_000}, {4000}} {
			topic := fmt.Sprint("bulk", i)
			r.ok(r.admin().CreateTopic(r.ctx, topic, stream.TopicConfig{MaxBacklogBytes: bound}))
			p := r.manual(stream.ProducerConfig{FailWhenFull: true, Linger: time.Minute})
			for sent, n := 0, 0; sent < 2*bound; n++ {
				sent += sizes[n%len(sizes)]
				p.Produce(r.ctx, &stream.Record{Topic: topic, Value: make([]byte, sizes[n%len(sizes)])}, func(stream.Receipt, error) {})
			}
			r.ok(p.Flush(r.ctx))
			if stored := r.eng.Metrics().ByTopic[topic].Bytes; stored < bound*99/100 || stored > bound*103/100 {
				t.Errorf("records of %v bytes have filled %d", sizes, stored)
			}
		}
	})
}

// A transaction is checked at its first record in a topic. Its aborted records keep nothing full, although no reader commits past them.
func TestTransactionAtTheBound(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines1, 4)
		p := r.manual(stream.ProducerConfig{TransactionalID: "t", FailWhenFull: true})
		tx := rig.Begin(t, p)
		for i := range 20 {
			kit.Must(tx.ProduceSync(r.ctx, line(rig.TP("lines", int32(i%2)), "filler")))(t)
		}
		r.takes(lines0, 0)
		r.ok(tx.Abort(r.ctx))
		kit.Advance(untilBoundsAreKnown)
		r.takes(lines0, 4)

		tx = rig.Begin(t, p)
		err := errorOf(tx.ProduceSync(r.ctx, line(lines0, "refused")))
		r.asFull(err)
		kit.Is(t, tx.Commit(r.ctx), stream.ErrTxnAborted, stream.ErrFull)
		r.ok(tx.Abort(r.ctx))

		// Abort ends the wait of a record.
		p = r.manual(stream.ProducerConfig{TransactionalID: "t"})
		tx = rig.Begin(t, p)
		waiting := r.sendInBackground(r.ctx, tx, line(lines0, "aborted"))
		r.ok(tx.Abort(r.ctx))
		kit.Is(t, <-waiting, stream.ErrTxnAborted)

		tx = rig.Begin(t, p)
		waiting = r.sendInBackground(r.ctx, tx, line(lines0, "committed"))
		r.commitAll("g", lines0)
		r.ok(<-waiting)
		r.ok(tx.Commit(r.ctx))
		kit.Eq(t, "stored", r.texts(lines0), []string{"committed"})
	})
}

// A refused sequence blocks the later ones, or it would count as a duplicate when it is sent again.
func TestNamedProducerAtTheBound(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		p := r.manual(stream.ProducerConfig{Name: "n", FailWhenFull: true})
		send := func(sequence int64) error {
			record := line(lines0, fmt.Sprint(sequence))
			record.Sequence = sequence
			return errorOf(p.ProduceSync(r.ctx, record))
		}
		err := send(1)
		r.asFull(err)
		kit.Eq(t, "is retriable", stream.IsRetriable(err), true)
		r.commitAll("g", lines0)
		r.asFull(send(2))
		r.ok(errors.Join(send(1), send(2), send(1)))
		kit.Eq(t, "stored", r.texts(lines0), []string{"1", "2"})
	})
}

// Process waits for a full output and loses nothing. It may always write to its own input, where it would wait for itself.
func TestProcessAtTheBound(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.ok(r.admin().CreateTopic(r.ctx, "out", stream.TopicConfig{MaxBacklogBytes: 1}))
		out := rig.TP("out", 0)
		r.takes(lines0, 4)
		ctx, stop := context.WithCancel(r.ctx)
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() {
			config := stream.ProcessConfig{
				Producer: stream.ProducerConfig{TransactionalID: "p", Partitioner: stream.ManualPartitioner()}, MaxRecords: 1,
				Consumer: stream.ConsumerConfig{Group: "p", Topics: []string{"lines"}, Reset: stream.ResetEarliest},
			}
			kit.Is(t, r.client().Process(ctx, config, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				if strings.HasPrefix(string(rs[0].Value), "filler") {
					return errorOf(tx.ProduceSync(ctx, line(lines0, fmt.Sprint(rs[0].Offset))))
				}
				return errorOf(tx.ProduceSync(ctx, line(out, string(rs[0].Value))))
			}), context.Canceled)
		})

		all := []string{"0", "1", "2", "3"}
		for i := range all {
			kit.Advance(20 * time.Minute)
			kit.Eq(t, "output", r.texts(out), all[:i+1])
			r.commitAll("g", out)
		}
	})
}

// A topic's bound goes with neither compaction nor a queue, whichever comes first, and not with Kafka.
func TestTopicsThatCannotHaveABound(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		admin, bounded := r.client().Admin(), stream.TopicConfig{MaxBacklogBytes: 1}
		set := map[string]string{boundName: "1"}
		if r.kind.IsElected() {
			kit.Says(t, admin.CreateTopic(r.ctx, "lines", bounded), stream.ErrUnsupported, "MaxBacklogBytes")
			kit.Is(t, errorOf(admin.EnsureTopic(r.ctx, "jobs", bounded)), stream.ErrUnsupported)
			kit.Is(t, admin.AlterTopic(r.ctx, "jobs", set), stream.ErrUnsupported)
			return
		}
		kit.Is(t, admin.CreateTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: -1}), stream.ErrInvalidConfig)
		kit.Is(t, admin.AlterTopic(r.ctx, "jobs", map[string]string{boundName: "-1"}), stream.ErrInvalidConfig)
		r.ok(admin.CreateTopic(r.ctx, "lines", bounded))
		kit.Says(t, admin.AlterTopic(r.ctx, "lines", map[string]string{"cleanup.policy": "compact"}), stream.ErrInvalidConfig, "compacted")
		_, err := r.client().NewQueue(r.ctx, stream.QueueConfig{Group: "other", Topics: []string{"lines"}})
		kit.Says(t, err, stream.ErrInvalidConfig, "MaxOpenJobs")

		r.ok(r.queue(stream.QueueConfig{Topics: []string{"jobs", "later"}}).Close(r.ctx))
		kit.Says(t, admin.AlterTopic(r.ctx, "jobs", set), stream.ErrInvalidConfig, "the queue q")
		kit.Is(t, errorOf(admin.EnsureTopic(r.ctx, "jobs", bounded)), stream.ErrInvalidConfig)
		kit.Is(t, admin.CreateTopic(r.ctx, "later", bounded), stream.ErrInvalidConfig)
		kit.Is(t, admin.SetOffsets(r.ctx, "q", rig.OffsetAt(lines0, 0)), stream.ErrInvalidConfig)
	})
}

// A full topic is full after a power cut too, and a failed store is reported instead of letting records pass.
func TestBoundSurvivesFailures(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		r.commit("g", lines0, 2)
		r.powerCut()
		r.takes(lines0, 2)
		r.restart()
		kit.Eq(t, "lag before the log is open", r.eng.Metrics().Groups["g"].LagBytes/1000, 4)
		r.takes(lines0, 0)

		if r.kind == backendtest.Engine {
			p := r.manual(stream.ProducerConfig{})
			waiting := r.sendInBackground(r.ctx, p, line(lines0, "a"))
			r.failStoreDuring(func() {
				_ = r.admin().SetOffsets(r.ctx, "g", rig.OffsetAt(lines0, 2)) // it fails, and so does the store
				kit.Is(t, kit.Receive(t, time.Second, "the call", waiting), stream.ErrMetaFailed)
			})
			r.takes(lines0, 0)
		}
	})
}

// A damaged batch at the start of the backlog neither stops the producers nor lifts the bound.
func TestBoundBehindDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &queueRig{t: t, ctx: t.Context(), eng: streamtest.New(t)}
		r.ok(r.admin().CreateTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: backlogBound}))
		kit.Must(r.failing().ProduceSync(r.ctx, line(lines0, "damaged")))(t)
		defer streamtest.FlipBit(t, r.eng, "lines", 0, 0)()
		kit.Advance(untilBoundsAreKnown)
		r.takes(lines0, 3)
	})
}

// Of the calls of Produce that wait for room, those whose contexts end store nothing. A server's client waits only after its call has
// returned, and so stores all. With FailWhenFull, the records behind a refused one fail too.
func TestRecordsBehindARefusal(t *testing.T) {
	withBoundedTopic(t, func(t *testing.T, r *queueRig) {
		r.takes(lines0, 4)
		p := r.manual(stream.ProducerConfig{Linger: time.Second})
		brief, cancel := context.WithTimeout(r.ctx, 10*time.Second)
		defer cancel()
		impatient, patient := make(chan error, 1), make(chan error, 1)
		go p.Produce(brief, line(lines0, "impatient"), func(_ stream.Receipt, err error) { impatient <- err })
		go p.Produce(r.ctx, line(lines0, "patient"), func(_ stream.Receipt, err error) { patient <- err })
		kit.Advance(20 * time.Second)
		r.commitAll("g", lines0)
		r.ok(<-patient)
		want := []string{"patient"}
		if r.kind == backendtest.Engine {
			r.asFull(<-impatient)
		} else {
			r.ok(<-impatient)
			want = []string{"impatient", "patient"}
		}
		kit.Eq(t, "stored", slices.Sorted(slices.Values(r.texts(lines0))), want)

		r.takes(lines0, 4-len(want))
		p = r.manual(stream.ProducerConfig{FailWhenFull: true, BatchSize: 1})
		for range 20 {
			p.Produce(r.ctx, line(lines0, "refused"), func(_ stream.Receipt, err error) { kit.Is(t, err, stream.ErrFull) })
		}
		_ = p.Flush(r.ctx) // the callbacks get the errors
	})
}

// A backup has the bounds of topics and queues.
func TestBackupKeepsBounds(t *testing.T) {
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.admin().CreateTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: backlogBound}))
		r.takes(lines0, 4)
		r.commit("g", lines0, 1)
		r.queue(stream.QueueConfig{MaxOpenJobs: 1, MaxWait: time.Hour})
		r.ok(r.tryJob("a"))
		r.ok(r.eng.Backup(r.ctx, "/backup"))
		r.ok(r.eng.Close())
		r.eng = kit.Must(stream.Open("/backup", &r.o))(t)

		r.takes(lines0, 1)
		r.asFull(r.tryJob("refused"))
		kit.Eq(t, "MaxWait", kit.Must(r.admin().Groups(r.ctx, "q"))(t)[0].Queue.MaxWait, time.Hour)
	})
}

// With DeleteFinished, a partition's files stay below three times the bound, however much passes and however the reader keeps up.
func TestFilesOfABoundedTopic(t *testing.T) {
	withEngineRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		const bound = 1 << 20
		random := kit.Rand(t)
		r.ok(r.admin().CreateTopic(r.ctx, "lines", stream.TopicConfig{MaxBacklogBytes: bound, DeleteFinished: true}))
		p := r.manual(stream.ProducerConfig{FailWhenFull: true, Acks: stream.AcksWritten})
		some := slices.Repeat([]stream.Record{*line(lines0, "filler")}, 16)
		var committed, largest int64
		for committed < 12*bound/1000 {
			_, err := p.ProduceAll(r.ctx, some, nil)
			synctest.Wait()
			largest = max(largest, sizeOfFiles(t, r.sim, "/data/topics/lines-0"))
			if err != nil {
				committed += min(random.Int64N(2000), rig.EndOf(t, r.eng, lines0)-committed)
				r.commit("g", lines0, committed)
			}
		}
		t.Logf("the files have reached %.2f times the bound", float64(largest)/bound)
		kit.Eq(t, "they stay below three times the bound", largest < 3*bound, true)
	})
}

func sizeOfFiles(t *testing.T, fs vfs.FS, dir string) (bytes int64) {
	for _, file := range kit.Must(fs.List(dir))(t) {
		bytes += file.Size
	}
	return bytes
}
