package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// Healthy readers of each kind join a bounded topic, stop, return and are deleted, in the engine and behind a server. Meanwhile the topic
// gets large batches and aborted transactions, loses its start, and restarts. A partition may refuse only if it has taken a whole bound
// since all its readers were last done. While all run, a steady producer is never refused (C8).
func TestReadersOfABoundAsAModel(t *testing.T) {
	kit.EachSeed(t, kit.Rounds(4, 200), func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			w := newReadersWorld(t, r)
			acts := []func(){
				w.writeBatch, w.writeBatch, w.writeTxn, w.writeSteadily, w.join, w.join, w.stopOne, w.resumeAll, w.deleteStopped, w.trim, w.restart,
			}
			for range 25 {
				acts[r.IntN(len(acts))]()
				w.settle()
				w.probe()
			}
		})
	})
}

const (
	readersLimit      = 40_000
	readersPartitions = 2
	readersValueBytes = 1000
	readersOverhead   = 100 // at least what a record adds to its value, or a marker takes
)

// readersWorld is an engine with a bounded topic, and the model of its backlog.
type readersWorld struct {
	*testing.T
	r          *rand.Rand
	eng        *stream.Engine
	producer   stream.Producer
	readers    []*modelReader // the first starts at the oldest record, and is never deleted
	kinds      []readerKind
	losesStart bool
	joined     int
	unread     [readersPartitions]int // at least the bytes since all readers were last done
	history    []string
}

type modelReader struct {
	group    string
	kind     readerKind
	reset    stream.Reset
	isRemote bool
	stop     func() // nil while it is stopped
}

type readerKind string

const (
	readsWithAutomaticCommits readerKind = "automatic commits"
	readsWithManualCommits    readerKind = "manual commits"
	readsWithProcess          readerKind = "Process"
	readsWithProcessor        readerKind = "a processor"
	readsWithForwarder        readerKind = "a forwarder"
)

func newReadersWorld(t *testing.T, r *rand.Rand) *readersWorld {
	w := &readersWorld{T: t, r: r}
	w.use(streamtest.New(t))
	config := stream.TopicConfig{Partitions: readersPartitions, MaxBacklogBytes: readersLimit, DeleteFinished: chance(r, 0.5)}
	w.kinds = []readerKind{readsWithAutomaticCommits, readsWithManualCommits, readsWithManualCommits, readsWithProcess, readsWithForwarder}
	w.losesStart = chance(r, 0.5)
	switch {
	case !w.losesStart: // a processor refuses to continue after a gap
		w.kinds = append(w.kinds, readsWithProcessor, readsWithProcessor)
	case chance(r, 0.5):
		config.Retention = time.Minute
	}
	kit.Check(t, w.eng.Admin().CreateTopic(t.Context(), boundTopic, config))
	w.join()
	w.settle()
	return w
}

func (w *readersWorld) use(eng *stream.Engine) {
	w.eng = eng
	config := stream.ProducerConfig{FailWhenFull: true, Partitioner: stream.ManualPartitioner()}
	w.producer = kit.Must(eng.NewProducer(w.Context(), config))(w)
}

func (w *readersWorld) note(format string, args ...any) {
	w.history = append(w.history, fmt.Sprintf(format, args...))
}

func (w *readersWorld) allRun() bool {
	return !slices.ContainsFunc(w.readers, func(m *modelReader) bool { return m.stop == nil })
}

// settle gives the readers the time to finish and commit.
func (w *readersWorld) settle() {
	kit.Advance(8 * time.Second)
	if w.allRun() {
		clear(w.unread[:])
	}
}

// write sends records to a partition, and checks a refusal.
func (w *readersWorld) write(to stream.Sender, partition, count int) (isStored bool) {
	value := fmt.Appendf(nil, "%-*s", readersValueBytes, "1") // JSON, for the processor
	record := stream.Record{Topic: boundTopic, Partition: int32(partition), Key: []byte("k"), Value: value}
	_, err := to.ProduceAll(w.Context(), slices.Repeat([]stream.Record{record}, count), nil)
	if err != nil && (!errors.Is(err, stream.ErrFull) || w.unread[partition] < readersLimit) {
		w.Fatalf("%v, with at most %d bytes unread, after:\n%s", err, w.unread[partition], strings.Join(w.history, "\n"))
	}
	if err == nil {
		w.unread[partition] += count*(readersValueBytes+readersOverhead) + readersOverhead
	}
	return err == nil
}

// probe tries each partition with a record that is aborted, and so gives no reader a reason to commit.
func (w *readersWorld) probe() {
	for partition := range readersPartitions {
		w.transact(partition, 1, false)
	}
}

func (w *readersWorld) transact(partition, count int, commits bool) {
	config := stream.ProducerConfig{TransactionalID: "writer", FailWhenFull: true, Partitioner: stream.ManualPartitioner()}
	p := kit.Must(w.eng.NewProducer(w.Context(), config))(w)
	tx := kit.Must(p.Begin(w.Context()))(w)
	if w.write(tx, partition, count) && commits {
		kit.Check(w, tx.Commit(w.Context()))
	} else {
		kit.Check(w, tx.Abort(w.Context()))
	}
	kit.Check(w, p.Close(w.Context()))
}

func (w *readersWorld) writeBatch() {
	partition, count := w.r.IntN(readersPartitions), 1+w.r.IntN(80)
	w.note("%d records to partition %d", count, partition)
	w.write(w.producer, partition, count)
}

func (w *readersWorld) writeTxn() {
	partition, count := w.r.IntN(readersPartitions), 1+w.r.IntN(80)
	commits := chance(w.r, 0.3)
	w.note("a transaction of %d records to partition %d, committed: %t", count, partition, commits)
	w.transact(partition, count, commits)
}

// writeSteadily writes two bounds in less than a commit interval.
func (w *readersWorld) writeSteadily() {
	partition := w.r.IntN(readersPartitions)
	w.note("steady records to partition %d", partition)
	for range 2 * readersLimit / readersValueBytes {
		w.write(w.producer, partition, 1)
		kit.Advance(20 * time.Millisecond)
		if w.allRun() {
			w.unread[partition] = min(w.unread[partition], readersLimit-1)
		}
	}
	w.unread[partition] += readersLimit // undoes the allowance
}

func (w *readersWorld) join() {
	if len(w.readers) == 4 {
		return
	}
	w.joined++
	m := &modelReader{group: fmt.Sprint("g", w.joined), kind: w.kinds[w.r.IntN(len(w.kinds))], isRemote: chance(w.r, 0.3)}
	if len(w.readers) > 0 && chance(w.r, 0.7) {
		m.reset = stream.ResetLatest
	}
	w.readers = append(w.readers, m)
	w.start(m)
}

func (w *readersWorld) start(m *modelReader) {
	w.note("%s starts: %s, reset %v, remote: %t", m.group, m.kind, m.reset, m.isRemote)
	eng := w.eng
	var target *streamtest.KafkaBroker
	if m.kind == readsWithForwarder {
		target = streamtest.Kafka(w.T)
		streamtest.CreateTopic(w, target.Engine, boundTopic, readersPartitions)
	}
	dir := w.TempDir()
	m.stop = streamtest.Go(w.T, func(ctx context.Context) error {
		if target != nil {
			options := cluster.ForwardOptions{Name: m.group, Topics: []string{boundTopic}, Client: &cluster.Options{Dial: target.Dial}}
			return cluster.Forward(ctx, eng, []string{target.Addr}, options)
		}
		if !m.isRemote {
			return m.read(ctx, eng, dir)
		}
		c, err := cluster.Connect(ctx, []string{"127.0.0.1:1"}, &cluster.Options{Dial: wire.Dialer(eng)})
		if err != nil {
			return err
		}
		defer c.Close()
		return m.read(ctx, c, dir)
	})
}

// read finishes each record at once, until ctx ends.
func (m *modelReader) read(ctx context.Context, c stream.Client, dir string) error {
	config := stream.ConsumerConfig{Group: m.group, Topics: []string{boundTopic}, Reset: m.reset}
	switch m.kind {
	case readsWithProcess:
		process := stream.ProcessConfig{Consumer: config, Producer: stream.ProducerConfig{TransactionalID: m.group}}
		return c.Process(ctx, process, func(context.Context, stream.Txn, []stream.Record) error { return nil })
	case readsWithProcessor:
		p, err := state.New(c, state.Config{Name: m.group, Dir: dir})
		if err != nil {
			return err
		}
		state.Input[int]{Topic: boundTopic}.Handle(p, func(context.Context, *state.Tx, state.Record[int]) error { return nil })
		return p.Run(ctx)
	}

	config.ManualCommit = m.kind == readsWithManualCommits
	consumer, err := c.NewConsumer(ctx, config)
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx))
	for record, err := range consumer.Records(ctx) {
		if err == nil && config.ManualCommit {
			err = consumer.CommitRecords(ctx, record)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (w *readersWorld) halt(m *modelReader) {
	if m.stop != nil {
		w.note("%s stops", m.group)
		m.stop()
		m.stop = nil
	}
}

func (w *readersWorld) stopOne() { w.halt(w.readers[w.r.IntN(len(w.readers))]) }

func (w *readersWorld) resumeAll() {
	for _, m := range w.readers {
		if m.stop == nil {
			w.start(m)
		}
	}
}

func (w *readersWorld) deleteStopped() {
	first := w.readers[0]
	w.readers = slices.DeleteFunc(w.readers, func(m *modelReader) bool {
		if m == first || m.stop != nil {
			return false
		}
		w.note("%s is deleted", m.group)
		kit.Check(w, w.eng.Admin().DeleteGroup(w.Context(), m.group))
		return true
	})
}

// trim deletes all records of a partition.
func (w *readersWorld) trim() {
	if !w.losesStart {
		return
	}
	tp := stream.TopicPartition{Topic: boundTopic, Partition: w.r.Int32N(readersPartitions)}
	end := kit.Must(w.eng.Admin().EndOffsets(w.Context(), tp))(w)[tp].Offset
	w.note("%s starts at %d", tp, end)
	kit.Check(w, w.eng.Admin().DeleteRecords(w.Context(), map[stream.TopicPartition]int64{tp: end}))
}

func (w *readersWorld) restart() {
	for _, m := range w.readers {
		w.halt(m)
	}
	w.note("a restart")
	if chance(w.r, 0.5) {
		w.use(streamtest.PowerCut(w, w.eng))
	} else {
		w.use(streamtest.Restart(w, w.eng))
	}
	if chance(w.r, 0.7) {
		w.resumeAll()
	}
}
