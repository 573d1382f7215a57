package queue

import (
	"fmt"
	"slices"
	"sort"
	"strconv"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

var fakeTopics = []string{"jobs", "more"}

// fakeEngine is a Host with the topic "jobs" of two partitions, and "more" of one. It serves one queue.
type fakeEngine struct {
	copyTime time.Duration // set before the first copy

	mu      sync.Mutex // also guards the logs
	logs    [][]*fakeLog
	space   ledger.Space
	copies  []deadletter.Copy // in the dead-letter topic
	copyErr error
}

func newFakeEngine() *fakeEngine {
	e := new(fakeEngine)
	e.logs = [][]*fakeLog{{{engine: e}, {engine: e}}, {{engine: e}}}
	return e
}

func (e *fakeEngine) change(fn func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	fn()
}

// restart begins a new process.
func (e *fakeEngine) restart() {
	for _, l := range slices.Concat(e.logs...) {
		l.watched = false
		l.openedAt = l.end
	}
}

func (e *fakeEngine) Topic(name string) (meta.TopicID, int) {
	i := slices.Index(fakeTopics, name)
	if i < 0 {
		return meta.TopicID{}, 0
	}
	return meta.TopicID{byte(i + 1)}, len(e.logs[i])
}

func (e *fakeEngine) logOf(id meta.PartitionID) *fakeLog { return e.logs[id.Topic[0]-1][id.Partition] }

func (e *fakeEngine) Used(id meta.TopicID) (used []int32) {
	for n, l := range e.logs[id[0]-1] {
		if bounds, _ := l.Bounds(); bounds.End > 0 {
			used = append(used, int32(n))
		}
	}
	return used
}

func (e *fakeEngine) Estimate(id meta.PartitionID, from, to int64) (records, first int64, err error) {
	return e.logOf(id).Count(from, to)
}

func (e *fakeEngine) Reserve(_, _ string, _ meta.Queue, register func()) error {
	register()
	return nil
}

func (e *fakeEngine) Log(id meta.PartitionID, wake func()) ledger.Log {
	l := e.logOf(id)
	e.change(func() { l.wake = wake })
	return l
}

func (e *fakeEngine) Copy(_ string, copies []deadletter.Copy) []error {
	time.Sleep(e.copyTime)
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.copyErr == nil {
		e.copies = append(e.copies, copies...)
	}
	return slices.Repeat([]error{e.copyErr}, len(copies))
}

func (e *fakeEngine) Space() ledger.Space {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.space
}

// record describes one for a fakeLog. Its value is "job" and its offset.
type record struct {
	key, id string
	due     time.Duration // from now; 0: it has no due time
	age     time.Duration // of its timestamp

	replaces, isChild bool
}

// repeat returns n copies of r.
func repeat(n int, r record) []record { return slices.Repeat([]record{r}, n) }

// distinctIDs returns n records, each with an id of its own.
func distinctIDs(n int) (rs []record) {
	for i := range n {
		rs = append(rs, record{id: fmt.Sprint("id ", i)})
	}
	return rs
}

// fakeLog is a Log in memory.
type fakeLog struct {
	engine *fakeEngine

	batches                       []fakeBatch
	start, durable, end, openedAt int64
	epoch                         int32
	openTxns                      []jobtable.OpenTxn
	wake                          func()
	watched                       bool

	reads      int           // of batches
	mayStage   bool          // see Precede
	trimOnRead int64         // the next Read first moves the start here
	syncTime   time.Duration // that Sync takes
	// These are returned by Bounds and Sync, and by Read for a batch that begins at the offset.
	boundsErr, syncErr error
	readErrs           map[int64]error
	maxFailedReads     int // readErrs end after so many reads; 0: never
}

// fakeBatch is the offsets below end that no earlier one has. Without bytes it is a marker, or has been aborted.
type fakeBatch struct {
	bytes batch.Batch
	end   int64
}

// change calls fn with the lock, and then wakes the queue.
func (l *fakeLog) change(fn func()) {
	l.engine.change(func() {
		fn()
		if l.watched {
			l.wake()
		}
	})
}

func (l *fakeLog) appendBatch(stamp batch.Stamp, rs []record) {
	var builder batch.Builder
	builder.Reset(nil)
	for i, r := range rs {
		var key []byte
		var headers []kafka.Header
		if r.key != "" {
			key = []byte(r.key)
		}
		if r.id != "" {
			headers = append(headers, kafka.Header{Key: kafka.HeaderJobID, Value: []byte(r.id)})
		}
		if r.replaces {
			headers = append(headers, kafka.Header{Key: kafka.HeaderReplace})
		}
		if r.isChild {
			headers = append(headers, kafka.Header{Key: kafka.HeaderChild})
		}
		if r.due != 0 {
			due := strconv.AppendInt(nil, time.Now().Add(r.due).UnixMilli(), 10)
			headers = append(headers, kafka.Header{Key: kafka.HeaderDue, Value: due})
		}
		builder.Append(time.Now().Add(-r.age).UnixMilli(), key, fmt.Append(nil, "job ", l.end+int64(i)), headers)
	}
	b := builder.Seal(stamp)
	b.SetOffset(l.end, l.epoch)
	l.end += int64(len(rs))
	l.batches = append(l.batches, fakeBatch{b, l.end})
}

// write appends a batch without syncing it.
func (l *fakeLog) write(rs ...record) { l.change(func() { l.appendBatch(batch.NoProducer(), rs) }) }

// add appends a batch durably.
func (l *fakeLog) add(rs ...record) {
	l.change(func() {
		l.appendBatch(batch.NoProducer(), rs)
		l.durable = l.end
	})
}

// addInTxn is add in the producer's transaction, which it begins if needed.
func (l *fakeLog) addInTxn(producerID int64, rs ...record) {
	l.change(func() {
		if !ledger.HasOpenTxn(l.openTxns, producerID, l.end) {
			l.openTxns = append(l.openTxns, jobtable.OpenTxn{ProducerID: producerID, First: l.end})
		}
		l.appendBatch(batch.Stamp{ProducerID: producerID, Attributes: batch.AttrTransactional}, rs)
		l.durable = l.end
	})
}

func (l *fakeLog) commit(producerID int64) { l.endTxn(producerID, true) }

func (l *fakeLog) abort(producerID int64) { l.endTxn(producerID, false) }

// endTxn appends a marker, which takes one offset.
func (l *fakeLog) endTxn(producerID int64, commits bool) {
	l.change(func() {
		i := slices.IndexFunc(l.openTxns, func(txn jobtable.OpenTxn) bool { return txn.ProducerID == producerID })
		for n, b := range l.batches {
			if !commits && b.bytes != nil && b.end > l.openTxns[i].First && b.bytes.ProducerID() == producerID {
				l.batches[n].bytes = nil
			}
		}
		l.openTxns = slices.Delete(l.openTxns, i, i+1)
		l.end++
		l.durable = l.end
		l.batches = append(l.batches, fakeBatch{end: l.end})
	})
}

// failRead sets the error for the batch that begins at an offset; nil: it can be read again.
func (l *fakeLog) failRead(offset int64, err error) {
	l.engine.change(func() { l.readErrs = map[int64]error{offset: err} })
}

func (l *fakeLog) readCount() int {
	l.engine.mu.Lock()
	defer l.engine.mu.Unlock()
	return l.reads
}

func (l *fakeLog) Bounds() (ledger.Bounds, error) {
	l.engine.mu.Lock()
	defer l.engine.mu.Unlock()
	b := ledger.Bounds{Start: l.start, Durable: l.durable, Stable: l.end, End: l.end, OpenedAt: l.openedAt, Epoch: l.epoch}
	if len(l.openTxns) > 0 {
		b.Stable = l.openTxns[0].First
	}
	return b, l.boundsErr
}

func (l *fakeLog) OpenTxns() []jobtable.OpenTxn {
	l.engine.mu.Lock()
	defer l.engine.mu.Unlock()
	return slices.Clone(l.openTxns)
}

func (l *fakeLog) Read(offset, limit int64, _ *batch.Decompressor) (batch.Batch, int64, error) {
	l.engine.mu.Lock()
	defer l.engine.mu.Unlock()
	l.start = max(l.start, l.trimOnRead)
	if offset < l.start || offset >= min(limit, l.end) {
		return nil, 0, kafka.ErrOffsetOutOfRange
	}
	l.reads++
	if l.reads == l.maxFailedReads {
		l.readErrs = nil
	}
	b := l.batches[sort.Search(len(l.batches), func(i int) bool { return l.batches[i].end > offset })]
	if b.bytes != nil && l.readErrs[b.bytes.BaseOffset()] != nil {
		return nil, 0, l.readErrs[b.bytes.BaseOffset()]
	}
	return b.bytes, b.end, nil
}

func (l *fakeLog) Release() {}

func (l *fakeLog) NoteJobs() {}

func (l *fakeLog) Watch(on bool) { l.engine.change(func() { l.watched = on }) }

func (l *fakeLog) Sync(upTo int64) (err error) {
	var pause time.Duration
	l.engine.change(func() {
		pause = l.syncTime
		err = l.syncErr
	})
	time.Sleep(pause)
	if err == nil {
		l.change(func() { l.durable = max(l.durable, upTo) })
	}
	return err
}

// Precede succeeds at most once. The commit that follows then has to sync the log.
func (l *fakeLog) Precede(int64) (_ meta.Condition, ok bool) {
	l.engine.change(func() {
		ok = l.mayStage
		l.mayStage = false
	})
	return nil, ok
}

func (l *fakeLog) GCWatermark() int64 { return 0 }

func (l *fakeLog) Count(from, to int64) (records, first int64, err error) {
	bounds, _ := l.Bounds()
	return max(min(to, bounds.Stable)-from, 0), 0, nil
}
