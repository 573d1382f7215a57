package log

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"path"
	"strconv"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	goleak.VerifyTestMain(m)
}

var testTP = kafka.TopicPartition{Topic: "t", Partition: 0}

// checkpoints implements Checkpoints in memory.
type checkpoints struct {
	dirty         bool
	recoveryPoint int64
	epochs        map[int32]int64
	logStart      int64
	cleaned       int64
	txns          map[int64]TxnIndex
}

func (c *checkpoints) MarkDirty(epoch int32, start int64) error {
	c.dirty = true
	if c.epochs == nil {
		c.epochs = map[int32]int64{}
	}
	if _, ok := c.epochs[epoch]; !ok {
		c.epochs[epoch] = start
	}
	return nil
}

func (c *checkpoints) SetRecoveryPoint(offset int64, _ bool) error {
	c.recoveryPoint = offset
	return nil
}

func (c *checkpoints) SetLogStart(offset int64) error {
	c.logStart = offset
	return nil
}

func (c *checkpoints) SetCleaned(offset int64) error {
	c.cleaned = offset
	return nil
}

func (c *checkpoints) SetTxnIndex(base int64, t TxnIndex, _ bool) error {
	if c.txns == nil {
		c.txns = map[int64]TxnIndex{}
	}
	c.txns[base] = t
	return nil
}

func (c *checkpoints) DropTxnIndexes(base int64) error {
	maps.DeleteFunc(c.txns, func(b int64, _ TxnIndex) bool { return b < base })
	return nil
}

// env is the environment of one log across reopenings.
type env struct {
	t     testing.TB
	fs    vfs.FS
	dir   string
	cp    *checkpoints
	epoch int32
	opts  func(*Options)
	cuts  []string // TailCut events
	built int      // IndexRebuilt events
}

func newEnv(t testing.TB, fsys vfs.FS, root string) *env {
	e := &env{t: t, fs: fsys, dir: root, cp: &checkpoints{}}
	kit.Check(t, fsys.Mkdir(path.Join(root, "topics")))
	for _, dir := range []string{root, path.Dir(root)} {
		kit.Check(t, fsys.SyncDir(dir))
	}
	return e
}

func memEnv(t testing.TB) *env {
	fsys := vfs.NewMemory()
	t.Cleanup(func() { fsys.Close() })
	kit.Check(t, fsys.Mkdir("/d"))
	return newEnv(t, fsys, "/d")
}

func diskEnv(t testing.TB) *env {
	fsys := vfs.NewDisk()
	t.Cleanup(func() { fsys.Close() })
	return newEnv(t, fsys, t.TempDir())
}

func (e *env) options() Options {
	o := Options{
		FS: e.fs, Dir: path.Join(e.dir, "topics", "t-0"), Quarantine: path.Join(e.dir, "quarantine"),
		TopicPartition: testTP, TopicID: "AAAAAAAAAAAAAAAAAAAAAA", Checkpoints: e.cp,
		Dirty: e.cp.dirty, RecoveryPoint: e.cp.recoveryPoint, Epoch: e.epoch,
		SegmentBytes: 64 << 10, LogStart: e.cp.logStart, Cleaned: e.cp.cleaned,
		TxnIndexes: maps.Clone(e.cp.txns),
		Events: Events{
			TailCut: func(_ kafka.TopicPartition, c Cut) {
				e.cuts = append(e.cuts, fmt.Sprintf("end %d pos %d bytes %d", c.End, c.Pos, c.Bytes))
			},
			IndexRebuilt: func(kafka.TopicPartition, int64, error) { e.built++ },
		},
	}
	if e.opts != nil {
		e.opts(&o)
	}
	return o
}

func (e *env) open() *Log {
	e.t.Helper()
	return kit.Must(Open(e.options()))(e.t)
}

// close closes cleanly, as the broker does.
func (e *env) close(l *Log) {
	e.t.Helper()
	end := kit.Must(l.Close())(e.t)
	e.cp.dirty, e.cp.recoveryPoint = false, end
}

// record is what a test wrote, at its offset.
type record struct {
	key, value []byte
	ts         int64
}

func (r record) equal(o record) bool {
	return bytes.Equal(r.key, o.key) && bytes.Equal(r.value, o.value) && r.ts == o.ts
}

func makeBatch(recs []record, s batch.Stamp) batch.Batch {
	var b batch.Builder
	b.Reset(nil)
	for _, r := range recs {
		b.Append(r.ts, r.key, r.value, nil)
	}
	return b.Seal(s)
}

func plain(recs ...record) batch.Batch { return makeBatch(recs, batch.NoProducer()) }

func val(i, size int) record {
	v := bytes.Repeat([]byte(strconv.Itoa(i)), size/len(strconv.Itoa(i))+1)[:size]
	return record{key: []byte(strconv.Itoa(i)), value: v, ts: int64(1000 + i)}
}

func mustAppend(t testing.TB, l *Log, b batch.Batch) Appended {
	t.Helper()
	return kit.Must(l.Append(b))(t)
}

// readAll reads every record from an offset to the log's end.
func readAll(l *Log, from int64) (recs []record, err error) {
	c := l.NewCursor(from)
	defer c.Close()
	for {
		b, err := c.Next(l.EndOffset())
		if b == nil || err != nil {
			return recs, err
		}
		if recs, err = copyRecords(c, b, from, recs); err != nil {
			return recs, err
		}
	}
}

func copyRecords(c *Cursor, b batch.Batch, from int64, recs []record) (_ []record, err error) {
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	it := b.Iter()
	var r batch.Record
	for it.Next(&r) {
		if r.Offset >= from {
			recs = append(recs, record{bytes.Clone(r.Key), bytes.Clone(r.Value), r.Timestamp})
		}
	}
	return recs, it.Err()
}

func wantRecords(t testing.TB, l *Log, want []record) {
	t.Helper()
	got := kit.Must(readAll(l, 0))(t)
	if len(got) != len(want) {
		t.Fatalf("%d records, want %d", len(got), len(want))
	}
	for i := range want {
		if !got[i].equal(want[i]) {
			t.Fatalf("offset %d: %q %q %d, want %q %q %d",
				i, got[i].key, got[i].value, got[i].ts, want[i].key, want[i].value, want[i].ts)
		}
	}
}

func wait(t testing.TB, l *Log) {
	t.Helper()
	kit.Check(t, l.WaitDurable(context.Background(), l.EndOffset()))
}

// note records a batch that is in the log.
func note(ps producers, b batch.Batch) { ps.update(ps[b.ProducerID()], b) }

// pickyFS fails read-only opens and directory syncs as its refuse callback decides.
type pickyFS struct {
	vfs.FS
	refuse func(op, name string) error
}

func (p *pickyFS) OpenRead(name string) (vfs.File, error) {
	if err := p.refuse("open", name); err != nil {
		return nil, err
	}
	return p.FS.OpenRead(name)
}

func (p *pickyFS) SyncDir(dir string) error {
	if err := p.refuse("syncdir", dir); err != nil {
		return err
	}
	return p.FS.SyncDir(dir)
}

func pickyEnv(t *testing.T) (*env, *pickyFS) {
	e := memEnv(t)
	p := &pickyFS{e.fs, func(string, string) error { return nil }}
	e.fs = p
	return e, p
}

// ends runs fn, which must return by itself. If it hangs, the log is shut down to stop it.
func ends(t *testing.T, l *Log, what string, fn func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		fn()
	}()
	select {
	case <-done:
	case <-time.After(time.Minute):
		l.Abandon()
		<-done
		t.Fatalf("%s does not end", what)
	}
}

// readOnly opens the log read-only; its writer may still be open.
func (e *env) readOnly(change ...func(*Options)) *Log {
	e.t.Helper()
	o := e.options()
	o.ReadOnly, o.Files = true, nil
	for _, f := range change {
		f(&o)
	}
	return kit.Must(Open(o))(e.t)
}

// slowStart blocks SetLogStart.
type slowStart struct {
	*checkpoints
	in, on chan struct{}
}

func (s slowStart) SetLogStart(offset int64) error {
	close(s.in)
	<-s.on
	return s.checkpoints.SetLogStart(offset)
}
