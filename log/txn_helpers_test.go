package log

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// txnBatch makes a batch of a transaction.
func txnBatch(id int64, epoch int16, seq int32, recs ...record) batch.Batch {
	return makeBatch(recs, batch.Stamp{
		ProducerID: id, ProducerEpoch: epoch, BaseSequence: seq, Attributes: batch.AttrTransactional,
	})
}

func kv(key, value string) record { return record{[]byte(key), []byte(value), 1000} }

// ending is the end of a transaction, after which the producer has the next epoch.
func ending(id int64, epoch int16, commit bool) TxnEnd {
	return TxnEnd{ProducerID: id, Epoch: epoch, MarkerEpoch: epoch + 1, Commit: commit}
}

func mustMark(t testing.TB, l *Log, e TxnEnd) Appended {
	t.Helper()
	return kit.Must(l.AppendMarker(e))(t)
}

// committed is a record that a reader of committed records gets.
type committed struct {
	offset int64
	record
}

// readCommitted reads the committed records from an offset up to limit, which must not exceed the last stable offset.
func readCommitted(l *Log, from, limit int64) (recs []committed, err error) {
	c := l.NewCursor(from)
	defer c.Close()
	recs, err = readBy(c, new(AbortFilter), limit)
	return slices.DeleteFunc(recs, func(r committed) bool { return r.offset < from || r.offset >= limit }), err
}

// readBy continues reading, a whole batch at a time.
func readBy(c *Cursor, d *AbortFilter, limit int64) (recs []committed, err error) {
	for {
		from := c.Offset()
		b, err := c.Next(limit)
		if b == nil || err != nil {
			return recs, err
		}
		if b.Control() {
			continue
		}
		if gone, err := d.Aborted(c, b, limit); err != nil {
			return recs, err
		} else if gone {
			continue
		}
		if recs, err = committedIn(c, b, from, recs); err != nil {
			return recs, err
		}
	}
}

func committedIn(c *Cursor, b batch.Batch, from int64, recs []committed) (_ []committed, err error) {
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	it := b.Iter()
	for r := (batch.Record{}); it.Next(&r); {
		if r.Offset >= from {
			recs = append(recs, committed{r.Offset, record{bytes.Clone(r.Key), bytes.Clone(r.Value), r.Timestamp}})
		}
	}
	return recs, it.Err()
}

// values returns the values of the committed records from the log start on.
func values(t testing.TB, l *Log) (vs []string) {
	t.Helper()
	recs := kit.Must(readCommitted(l, l.StartOffset(), l.LastStableOffset()))(t)
	for _, r := range recs {
		vs = append(vs, string(r.value))
	}
	return vs
}

func wantValues(t testing.TB, l *Log, want ...string) {
	t.Helper()
	if got := values(t, l); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("committed are %v, want %v", got, want)
	}
}

// txnMarks implements Checkpoints as a store that is synced now and then. A crash keeps a prefix of the unsynced
// writes.
type txnMarks struct {
	durable checkpoints
	pending []checkpoints
	written func() // called after a write
}

func (m *txnMarks) now() checkpoints {
	c := m.durable
	if n := len(m.pending); n > 0 {
		c = m.pending[n-1]
	}
	c.txns = maps.Clone(c.txns)
	return c
}

func (m *txnMarks) write(sync bool, change func(c *checkpoints) error) error {
	c := m.now()
	if err := change(&c); err != nil {
		return err
	}
	if sync {
		m.durable, m.pending = c, nil
	} else {
		m.pending = append(m.pending, c)
	}
	if m.written != nil {
		m.written()
	}
	return nil
}

// left returns the state that survives a crash.
func (m *txnMarks) left(r *rand.Rand) *txnMarks {
	at := &txnMarks{durable: m.durable}
	if n := r.IntN(len(m.pending) + 1); n > 0 {
		at.durable = m.pending[n-1]
	}
	return at
}

func (m *txnMarks) MarkDirty(_ int32, _ int64) error {
	return m.write(true, func(c *checkpoints) error { c.dirty = true; return nil })
}

func (m *txnMarks) SetRecoveryPoint(offset int64, sync bool) error {
	return m.write(sync, func(c *checkpoints) error { return c.SetRecoveryPoint(offset, sync) })
}

func (m *txnMarks) SetLogStart(offset int64) error {
	return m.write(true, func(c *checkpoints) error { return c.SetLogStart(offset) })
}

func (m *txnMarks) SetCleaned(offset int64) error {
	return m.write(false, func(c *checkpoints) error { return c.SetCleaned(offset) })
}

func (m *txnMarks) SetTxnIndex(base int64, t TxnIndex, sync bool) error {
	return m.write(sync, func(c *checkpoints) error { return c.SetTxnIndex(base, t, sync) })
}

func (m *txnMarks) DropTxnIndexes(base int64) error {
	return m.write(false, func(c *checkpoints) error { return c.DropTxnIndexes(base) })
}

// fill appends records without a producer until the log has a new segment.
func fill(t testing.TB, l *Log) {
	t.Helper()
	for n, i := l.Segments(), 0; l.Segments() == n; i++ {
		mustAppend(t, l, plain(kv("fill", strconv.Itoa(i))))
		if i > 10000 {
			t.Fatal("it never rolls")
		}
	}
}
