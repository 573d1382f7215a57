package log

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// hookFS calls back before writes and syncs of segment files.
type hookFS struct {
	vfs.FS
	write func()
	sync  func() error
}

func (h *hookFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil || !strings.HasSuffix(f.Name(), suffixLog) {
		return f, err
	}
	return &hookFile{f, h}, nil
}

func (h *hookFS) Create(name string, limit int64) (vfs.File, error) {
	return h.wrap(h.FS.Create(name, limit))
}

func (h *hookFS) Open(name string, limit int64) (vfs.File, error) {
	return h.wrap(h.FS.Open(name, limit))
}

type hookFile struct {
	vfs.File
	h *hookFS
}

func (f *hookFile) WriteAt(p []byte, off int64) (int, error) {
	if f.h.write != nil {
		f.h.write()
	}
	return f.File.WriteAt(p, off)
}

func (f *hookFile) Sync() error {
	if f.h.sync != nil {
		if err := f.h.sync(); err != nil {
			return err
		}
	}
	return f.File.Sync()
}

func hooked(t *testing.T) (*env, *hookFS) {
	mem := vfs.NewMemory()
	t.Cleanup(func() { mem.Close() })
	kit.Check(t, mem.Mkdir("/d"))
	h := &hookFS{FS: mem}
	return newEnv(t, h, "/d"), h
}

func one(v string) batch.Batch {
	return makeBatch([]record{{value: []byte(v), ts: 1}}, batch.NoProducer())
}

// failSyncs makes the syncs of segments fail until the returned func is called.
func failSyncs(h *hookFS) (heal func()) {
	h.sync = func() error { return syscall.EIO }
	return func() { h.sync = nil }
}

// reopenFailed opens the log again as the broker does after a failure.
func (e *env) reopenFailed(old *Log) (*Log, error) {
	old.Quiesce()
	e.epoch++
	e.opts = func(o *Options) {
		o.TrustedEnd, o.DurableEndKnown = old.TrustedEnd(), old.DurableEndKnown()
		o.RecoveryPoint = max(o.RecoveryPoint, old.DurableEnd())
	}
	defer func() { e.opts = nil }()
	return Open(e.options())
}

// An append in progress when a sync fails finishes before the log is reopened. Otherwise it could write past the
// reopened log's end and reappear at the next Open. (A6)
func TestAppendUnderWayWhenASyncFails(t *testing.T) {
	e, h := hooked(t)
	l := e.open()
	mustAppend(t, l, one("0"))
	wait(t, l)
	mustAppend(t, l, one("1"))
	at, on, appended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	h.write = func() {
		h.write = nil
		close(at)
		<-on
	}
	go func() {
		defer close(appended)
		_, _ = l.Append(one("x"))
	}()
	<-at
	heal := failSyncs(h)
	kit.Is(t, l.WaitDurable(context.Background(), 2), kafka.ErrPartitionFailed)
	heal()
	settled := make(chan struct{})
	go func() {
		defer close(settled)
		l.Quiesce()
	}()
	for range 1000 {
		runtime.Gosched()
	}
	select {
	case <-settled:
		t.Fatal("the log is settled, and an append is under way")
	default:
	}
	close(on)
	<-settled
	<-appended
	second := kit.Must(e.reopenFailed(l))(t)
	l.Abandon()
	if end := second.EndOffset(); end != 1 {
		t.Fatalf("end %d", end)
	}
	mustAppend(t, second, one("a"))
	wait(t, second)
	second.Abandon()
	e.epoch++
	third := e.open()
	if end := third.EndOffset(); end != 2 {
		t.Fatalf("a record that was never visible has come up: end %d", end)
	}
	third.Abandon()
}

// When a failed log is reopened, damage between the stored recovery point and the durable end is reported, not silently
// cut. (A8)
func TestDamageBelowTheDurableEndOfAFailedLog(t *testing.T) {
	e, h := hooked(t)
	l := e.open()
	for range 5 {
		mustAppend(t, l, one("value"))
	}
	wait(t, l)
	f := (*l.segments.Load().active.file.Load()).(*hookFile).File
	if _, err := f.WriteAt([]byte{0xff, 0xff}, 2*int64(len(one("value")))+70); err != nil { // in the third
		t.Fatal(err)
	}
	mustAppend(t, l, one("value"))
	heal := failSyncs(h)
	if err := l.WaitDurable(context.Background(), 6); err == nil {
		t.Fatal("synced")
	}
	heal()
	second, err := e.reopenFailed(l)
	l.Abandon()
	kit.Check(t, err)
	defer second.Abandon()
	if end := second.EndOffset(); end != 5 {
		t.Fatalf("end %d", end)
	}
	c := second.NewCursor(0)
	defer c.Close()
	for range 2 {
		kit.Must(c.Next(5))(t)
	}
	var damage *kafka.CorruptError
	if _, err := c.Next(5); !errors.As(err, &damage) || damage.From != 2 || damage.To != 3 {
		t.Fatal(err)
	}
}

// A failed sync loses nothing that the previous sync covered, even if that is not acknowledged yet. (A2)
func TestTrustedEndIncludesEverySync(t *testing.T) {
	e, h := hooked(t)
	l := e.open()
	mustAppend(t, l, one(strings.Repeat("x", 60<<10)))
	syncs := 0
	h.sync = func() error {
		if syncs++; syncs > 1 {
			return syscall.EIO
		}
		return nil
	}
	mustAppend(t, l, one(strings.Repeat("y", 60<<10))) // seals the first segment
	if err := l.WaitDurable(context.Background(), 2); err == nil {
		t.Fatal("synced")
	}
	l.Quiesce()
	if end := l.TrustedEnd(); end == nil || *end != 1 {
		t.Fatalf("believed up to %v", end)
	}
	l.Abandon()
}

// An offset after the log's end is not durable. (E3)
func TestWaitDurableBeyondTheEnd(t *testing.T) {
	l := memEnv(t).open()
	defer l.Abandon()
	mustAppend(t, l, one("0"))
	kit.Is(t, l.WaitDurable(context.Background(), 100), kafka.ErrOffsetOutOfRange)
}

// moody is a metadata store that can be made to fail.
type moody struct {
	*checkpoints
	down *bool
}

func (m *moody) SetRecoveryPoint(offset int64, sync bool) error {
	if *m.down {
		return kafka.ErrMetaFailed
	}
	return m.checkpoints.SetRecoveryPoint(offset, sync)
}

// A segment does not roll until a failing metadata store works again, and repeated attempts seal it only once. (F4)
func TestRollWithoutCheckpoints(t *testing.T) {
	e, h := hooked(t)
	down := true
	e.opts = func(o *Options) { o.Checkpoints = &moody{e.cp, &down} }
	l := e.open()
	syncs := 0
	h.sync = func() error {
		syncs++
		return nil
	}
	big := one(strings.Repeat("x", 40<<10))
	mustAppend(t, l, big)
	for range 5 {
		if _, err := l.Append(big); !errors.Is(err, kafka.ErrMetaFailed) {
			t.Fatal(err)
		}
	}
	if syncs != 1 {
		t.Fatalf("%d syncs", syncs)
	}
	mustAppend(t, l, one("small"))
	down = false
	mustAppend(t, l, big)
	if n := l.segments.Load().len(); n != 2 || l.DurableEnd() != 2 {
		t.Fatalf("%d segments, durable end %d", n, l.DurableEnd())
	}
	e.close(l)
}

// The reopened log does not trust the pages of a failed sync, even if another error failed the log first. (A2)
func TestTrustedEndIfSomethingElseFailedFirst(t *testing.T) {
	e, h := hooked(t)
	l := e.open()
	mustAppend(t, l, one("0"))
	wait(t, l)
	mustAppend(t, l, one("1"))
	h.sync = func() error {
		_ = l.fail(errors.New("a store"))
		return syscall.EIO
	}
	if err := l.WaitDurable(context.Background(), 2); err == nil {
		t.Fatal("synced")
	}
	l.Quiesce()
	if end := l.TrustedEnd(); end == nil || *end != 1 {
		t.Fatalf("believed up to %v", end)
	}
	l.Abandon()
}

// Quiesce on a failed log waits for running retention, so the reopened log has the right start offset and all its
// files. (A11)
func TestQuiesceWaitsForRetain(t *testing.T) {
	e := memEnv(t)
	slow := slowStart{e.cp, make(chan struct{}), make(chan struct{})}
	e.opts = func(o *Options) { o.SegmentBytes, o.Checkpoints = 1, slow }
	l := e.open()
	aged(t, l, 100, 90, 80, 1)
	wait(t, l)
	retained, settled := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(retained)
		r := keepAll()
		r.Age = 50 * time.Hour
		_, _ = l.Retain(r)
	}()
	<-slow.in
	_ = l.fail(errors.New("disk"))
	go func() {
		defer close(settled)
		l.Quiesce()
	}()
	for range 1000 {
		runtime.Gosched()
	}
	select {
	case <-settled:
		t.Error("A11: the log is settled, and retention is at work")
	default:
	}
	close(slow.on)
	<-settled
	<-retained
	next, err := e.reopenFailed(l)
	l.Abandon()
	kit.Check(t, err)
	defer next.Abandon()
	if next.StartOffset() != 3 || e.cp.logStart != 3 {
		t.Fatalf("A11: the log starts at %d, its checkpoint is %d", next.StartOffset(), e.cp.logStart)
	}
	if recs, err := readAll(next, 3); len(recs) != 1 || err != nil {
		t.Fatalf("A11: %d records, %v", len(recs), err)
	}
}
