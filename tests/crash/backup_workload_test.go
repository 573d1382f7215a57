package crash

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The workers of a backupLoad. Each repeats a step, with the numbers 1, 2 and so on as values.
const (
	chainWorker = iota // a named producer writes to "first", then to "second"; an offset is committed; records are deleted
	txnWorker          // one transaction writes to "left", "right" and the compacted "table", with an offset
	jobWorker          // a job is written to "jobs", received, noted in "done" and accepted
	topicWorker        // "churn" is deleted, created, widened and written to
	bulkWorker         // batches go to "bulk"
	backupWorkers
)

// backupSteps counts the finished steps of each worker.
type backupSteps [backupWorkers]int64

// backupLoad changes all that a backup has to keep consistent. Its segments are tiny and expire soon.
type backupLoad struct {
	eng              *stream.Engine
	ctx              context.Context
	named, plain, tx stream.Producer
	queue            stream.Queue
	steps            [backupWorkers]atomic.Int64
}

var backupQueue = stream.QueueConfig{Group: "workers", Topics: []string{"jobs"}}

func newBackupLoad(t *testing.T, dir string, o stream.Options) *backupLoad {
	o.CleanRate = -1
	w := &backupLoad{eng: kit.Must(stream.Open(dir, &o))(t), ctx: t.Context()}
	t.Cleanup(func() { _ = w.eng.Close() })
	w.createTopics(t)
	w.openClients(t)
	return w
}

func (w *backupLoad) createTopics(t *testing.T) {
	for _, name := range []string{"first", "second", "left", "right", "table", "jobs", "done", "churn", "bulk"} {
		c := stream.TopicConfig{Partitions: 1, SegmentBytes: 1 << 10, RetentionBytes: 2 << 10}
		c.Config = map[string]string{"index.interval.bytes": "200"}
		if name == "table" {
			c.Config["cleanup.policy"], c.Config["delete.retention.ms"] = "compact", "1"
			c.Config["min.cleanable.dirty.ratio"] = "0.01"
		} else if name == "bulk" {
			c.SegmentBytes, c.RetentionBytes = 64<<10, 128<<10
		}
		kit.Check(t, w.eng.Admin().CreateTopic(w.ctx, name, c))
	}
}

func (w *backupLoad) openClients(t *testing.T) {
	w.named = kit.Must(w.eng.NewProducer(w.ctx, stream.ProducerConfig{Name: "chain", Acks: stream.AcksWritten}))(t)
	w.plain = kit.Must(w.eng.NewProducer(w.ctx, stream.ProducerConfig{Acks: stream.AcksWritten}))(t)
	w.tx = kit.Must(w.eng.NewProducer(w.ctx, stream.ProducerConfig{TransactionalID: "tx"}))(t)
	w.queue = kit.Must(w.eng.NewQueue(w.ctx, backupQueue))(t)
}

func (w *backupLoad) acknowledged() (s backupSteps) {
	for i := range s {
		s[i] = w.steps[i].Load()
	}
	return s
}

// during runs all workers at full speed around fn. Each has made a step before fn begins. Once fn has called
// windDown, each makes only enough steps to roll a segment, which saves time.
func (w *backupLoad) during(t *testing.T, fn func(windDown func())) {
	var stop, late atomic.Bool
	var begun, ended sync.WaitGroup
	begun.Add(backupWorkers)
	for i := range backupWorkers {
		ended.Go(func() {
			err := w.step(i)
			begun.Done()
			for left := 10; err == nil && left > 0 && !stop.Load(); runtime.Gosched() {
				err = w.step(i)
				if late.Load() {
					left--
				}
			}
			if err != nil {
				t.Errorf("worker %d: %v", i, err)
			}
		})
	}
	defer ended.Wait()
	defer stop.Store(true)
	begun.Wait()
	fn(func() { late.Store(true) })
}

// run makes n steps of each worker.
func (w *backupLoad) run(t *testing.T, n int) backupSteps {
	for i := range n * backupWorkers {
		kit.Check(t, w.step(i%backupWorkers))
	}
	return w.acknowledged()
}

func (w *backupLoad) step(worker int) error {
	steps := [...]func(int64) error{w.chain, w.transact, w.work, w.churn, w.bulk}
	err := steps[worker](w.steps[worker].Load() + 1)
	if err == nil {
		w.steps[worker].Add(1)
	}
	return err
}

const tableKeys = 5

func (w *backupLoad) send(s stream.Sender, n int64, topics ...string) error {
	for _, topic := range topics {
		r := stream.Record{Topic: topic, Key: fmt.Append(nil, max(n, -n)%tableKeys), Value: fmt.Appendf(nil, "%40d", n)}
		if s == w.named {
			r.Sequence = n
		}
		if _, err := s.ProduceSync(w.ctx, &r); err != nil {
			return err
		}
	}
	return nil
}

func (w *backupLoad) chain(n int64) error {
	if err := w.send(w.named, n, "first", "second"); err != nil || n%8 != 0 {
		return err
	}
	return errors.Join(
		w.eng.Admin().SetOffsets(w.ctx, "reader", stream.Offsets{{Topic: "second"}: {Offset: n}}),
		w.eng.Admin().DeleteRecords(w.ctx, map[stream.TopicPartition]int64{{Topic: "first"}: n - 3}))
}

// transact commits n. Before every other one, it aborts -n.
func (w *backupLoad) transact(n int64) error {
	if n > 0 && n%2 == 0 {
		if err := w.transact(-n); err != nil {
			return err
		}
	}
	tx, err := w.tx.Begin(w.ctx)
	if err != nil {
		return err
	}
	err = errors.Join(w.send(tx, n, "left", "right", "table"),
		tx.SendOffsets(w.ctx, stream.GroupMetadata{Group: "tx", Generation: -1},
			stream.Offsets{{Topic: "left"}: {Metadata: fmt.Sprint(n)}}))
	if n < 0 || err != nil {
		return errors.Join(err, tx.Abort(w.ctx))
	}
	return tx.Commit(w.ctx)
}

func (w *backupLoad) work(n int64) error {
	if err := w.send(w.plain, n, "jobs"); err != nil {
		return err
	}
	ds, err := w.queue.Receive(w.ctx, 1)
	if err != nil {
		return err
	}
	return errors.Join(w.send(w.plain, n, "done"), w.queue.Accept(w.ctx, ds...))
}

// churn notes n in a setting of the new topic, and in its only record.
func (w *backupLoad) churn(n int64) error {
	a := w.eng.Admin()
	return errors.Join(a.DeleteTopic(w.ctx, "churn"),
		a.CreateTopic(w.ctx, "churn", stream.TopicConfig{Partitions: 1, RetentionBytes: n}),
		w.send(w.plain, n, "churn"), a.AddPartitions(w.ctx, "churn", 2))
}

const bulkRecords = 10

func (w *backupLoad) bulk(n int64) error {
	rs := make([]stream.Record, bulkRecords)
	for i := range rs {
		rs[i] = stream.Record{Topic: "bulk", Value: fmt.Appendf(nil, "%400d", (n-1)*bulkRecords+int64(i)+1)}
	}
	_, err := w.plain.ProduceAll(w.ctx, rs, nil)
	return err
}

// backupCheck examines an engine on a copy of a backupLoad.
type backupCheck struct {
	*testing.T
	eng *stream.Engine
}

// checkBackup opens a copy. It must have the steps acked, and each later step only up to some point. The result counts
// the steps that show in it. more are further checks of the open engine.
func checkBackup(t *testing.T, dir string, o stream.Options, acked backupSteps, more ...func(backupCheck)) (have backupSteps) {
	t.Helper()
	o.Events.OffsetClamped = func(group string, tp stream.TopicPartition, _, _ int64) {
		t.Errorf("H1: the offset of %s lies after the end of %s", group, tp)
	}
	c := backupCheck{t, kit.Must(stream.Open(dir, &o))(t)}
	defer func() { kit.Check(t, c.eng.Close()) }()
	kit.Check(t, c.eng.Verify(t.Context(), func(d *stream.CorruptError) { t.Errorf("H1: %v", d) }))

	first, second, left, done := c.last("first"), c.last("second"), c.last("left"), c.last("done")
	have = backupSteps{second, left, done, c.churn(acked[topicWorker]), c.last("bulk") / bulkRecords}
	for i := range have {
		c.within(fmt.Sprint("steps of worker ", i), have[i], acked[i], 1<<62)
	}
	c.within("first", first, second, second+1)
	c.within("committed offset", c.offset("reader", "second").Offset, max(first-1, acked[chainWorker])/8*8, second)
	c.within("right", c.last("right"), left, left)
	kit.Eq(t, "H1: offset of the transaction", c.offset("tx", "left").Metadata, fmt.Sprint(left))
	c.within("table", c.lastCompacted("table"), left, left)
	jobs := c.last("jobs")
	c.within("jobs", jobs, done, done+1)
	for _, check := range more {
		check(c)
	}
	if o.ReadOnly {
		return have
	}
	p := kit.Must(c.eng.NewProducer(t.Context(), stream.ProducerConfig{Name: "chain"}))(t)
	for topic, n := range map[string]int64{"first": first, "second": second} {
		c.within("sequence", kit.Must(p.LastSequence(t.Context(), stream.TopicPartition{Topic: topic}))(t), n, n)
	}
	kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "jobs"}))(t)
	q := kit.Must(c.eng.NewQueue(t.Context(), backupQueue))(t)
	next := kit.Must(q.Receive(hangContext(t), 1))(t)[0]
	c.within("offset of the next job", next.Offset, max(acked[jobWorker], jobs-1), done)
	kit.Check(t, q.Accept(t.Context(), next))
	return have
}

func (c backupCheck) within(what string, got, least, most int64) {
	c.Helper()
	if got < least || got > most {
		c.Fatalf("H1: %s: %d, want %d to %d", what, got, least, most)
	}
}

func (c backupCheck) offset(group, topic string) stream.OffsetMetadata {
	co := kit.Must(c.eng.NewConsumer(c.Context(), stream.ConsumerConfig{Group: group, ManualCommit: true}))(c)
	tp := stream.TopicPartition{Topic: topic}
	return kit.Must(co.Committed(c.Context(), tp))(c)[tp]
}

// read returns the committed values of a topic.
func (c backupCheck) read(topic string) (ns []int64) {
	co := kit.Must(c.eng.NewConsumer(c.Context(), stream.ConsumerConfig{
		Isolation: stream.ReadCommitted, Reset: stream.ResetEarliest, MaxWait: -1,
	}))(c)
	kit.Check(c, co.Assign(stream.TopicPartition{Topic: topic}))
	for {
		rs := kit.Must(co.Poll(c.Context(), 0))(c)
		if len(rs) == 0 {
			return ns
		}
		for _, r := range rs {
			n := kit.Must(strconv.ParseInt(strings.TrimSpace(string(r.Value)), 10, 64))(c)
			c.within("committed value in "+topic, n, 1, 1<<62)
			ns = append(ns, n)
		}
	}
}

// last returns the last value of a topic, and checks that none is missing after the log start.
func (c backupCheck) last(topic string) (last int64) {
	tp := stream.TopicPartition{Topic: topic}
	start := func() int64 { return kit.Must(c.eng.Admin().StartOffsets(c.Context(), tp))(c)[tp].Offset }
	before, ns := start(), c.read(topic)
	if start() != before { // retention has overtaken the reader
		return c.last(topic)
	}
	for i, n := range ns {
		if i > 0 {
			c.within("next value in "+topic, n, last+1, last+1)
		} else {
			c.within("first value in "+topic, n, 1, before+1)
		}
		last = n
	}
	return last
}

// lastCompacted returns the last value of a compacted topic, and checks that each key has its last value.
func (c backupCheck) lastCompacted(topic string) int64 {
	ns := append([]int64{0}, c.read(topic)...)
	last := ns[len(ns)-1]
	for i := range min(last, tableKeys) {
		c.within("value in "+topic, ns[len(ns)-1-int(i)], last-i, last-i)
	}
	return last
}

// churn returns the number of the topic, or acked between its deletion and creation.
func (c backupCheck) churn(acked int64) int64 {
	infos, err := c.eng.Admin().Topics(c.Context(), "churn")
	if errors.Is(err, stream.ErrUnknownTopic) {
		return acked
	}
	kit.Check(c, err)
	n := kit.Must(strconv.ParseInt(infos[0].Config["retention.bytes"], 10, 64))(c)
	if ns := c.read("churn"); len(ns) > 0 || infos[0].Partitions == 2 {
		kit.Eq(c, "H1: records of churn", ns, []int64{n})
	}
	return n
}
