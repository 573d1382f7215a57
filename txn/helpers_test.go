package txn

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// interleavings is the number of orders in which messages of two transactions arrive.
func interleavings() int { return kit.Rounds(1000, 10_000) }

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	timeout = 10 * time.Second // the producers' default
	moment  = time.Millisecond // a tick of the wheel
)

var bg = context.Background()

// part is partition n of the topic that the tests use.
func part(n int32) meta.PartitionID {
	return meta.PartitionID{Topic: meta.TopicID{1}, Partition: n}
}

// p0, p1, p2 are the partitions of a fixture.
var p0, p1, p2 = part(0), part(1), part(2)

// A fixture is a coordinator in virtual time, over a simulated disk and logs in memory.
type fixture struct {
	testing.TB
	disk    *vfs.Sim
	store   *meta.Store
	logs    *fakeLogs
	wheel   *wheel.Wheel
	c       *Coordinator
	epoch   int32
	decided atomic.Int32
	issued  *issued
}

// issued records the producers handed out, across restarts.
type issued struct {
	sync.Mutex
	by map[Producer]string // the recipient: id and call
}

// bubble runs fn with a fixture.
func bubble(t *testing.T, fn func(b *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		defer b.stop()
		fn(b)
	})
}

func newFixture(t testing.TB) *fixture {
	t.Helper()
	b := &fixture{TB: t, disk: vfs.NewSim(1), logs: newFakeLogs(p0, p1, p2), issued: &issued{by: map[Producer]string{}}}
	b.start()
	return b
}

// start opens the store, the coordinator and the logs, and runs recovery.
func (b *fixture) start() {
	b.Helper()
	b.load()
	b.c.Recover()
}

// load is start without Recover.
func (b *fixture) load() {
	b.Helper()
	var err error
	b.store, err = meta.Open(meta.Options{FS: b.disk, Dir: "/meta", Create: true})
	kit.Check(b, err)
	var clean bool
	clean, b.epoch, err = b.store.MarkOpen()
	kit.Check(b, err)
	b.wheel = wheel.New(wheel.Options{})
	ids := b.store.ProducerIDs()
	b.c, err = New(Options{
		Store: b.store, Wheel: b.wheel, Logger: slog.New(slog.DiscardHandler), Logs: b.logs,
		Now:           func() int64 { return time.Now().UnixMilli() },
		NewProducerID: func() (int64, error) { id, err := ids.Next(); return id - 1<<40, err }, // short ids in traces
		Epoch:         func() int32 { return b.epoch },
		Unclean:       !clean,
		Decided:       func() { b.decided.Add(1) },
	})
	kit.Check(b, err)
	for p, l := range b.logs.logs {
		if l.handle == nil && !l.deleted {
			b.logs.reopen(b.c, p, b.epoch)
		}
	}
}

// stop shuts down cleanly.
func (b *fixture) stop() {
	b.Helper()
	b.logs.setHook(nil)
	b.logs.releaseAll()
	b.c.Close(bg)
	_ = b.store.MarkClean(nil, true) // one that has failed is not
	b.crash()
}

// crash shuts down without closing the coordinator.
func (b *fixture) crash() {
	b.wheel.Close()
	_ = b.store.Close() // one that has failed says so
	synctest.Wait()
}

// A loss describes a shutdown: clean, or unclean with the share of unsynced data that survives.
type loss struct {
	name  string
	share float64
	clean bool
}

var (
	unclean = loss{"nothing is lost", 1, false}
	power   = loss{"all is lost", 0, false}
	inOrder = loss{"in order", 1, true}
)

var losses = []loss{unclean, {"half is lost", 0.5, false}, power, inOrder}

// restart simulates a process restart.
func (b *fixture) restart(how loss) {
	b.Helper()
	synctest.Wait()
	if how.clean {
		b.stop()
		b.disk = b.disk.Crash()
		b.logs = b.logs.cut(1)
	} else {
		disk, logs := b.disk.Cut(vfs.Cut{Seed: 1, Keep: how.share}), b.logs.cut(how.share)
		b.logs.setHook(nil)
		b.logs.releaseAll()
		b.crash()
		b.disk, b.logs = disk, logs
	}
	b.start()
}

// failing is a rule under which nothing can be written.
func failing(op vfs.Op) error {
	if op.Kind == vfs.OpRead || op.Kind == vfs.OpWindow {
		return nil
	}
	return syscall.EIO
}

// failSync is a rule under which writes succeed and syncs fail.
var failSync = vfs.Failing(vfs.OpSync, "", syscall.EIO)

// failStore makes disk writes fail and lets the store notice.
func (b *fixture) failStore() {
	b.Helper()
	b.disk.Inject(failing)
	batch := b.store.NewBatch()
	batch.DeleteGroup("another")
	kit.Is(b, batch.Commit(true), kafka.ErrMetaFailed)
}

// repairStore makes the disk and the store work again.
func (b *fixture) repairStore() {
	b.Helper()
	b.disk.Inject(nil)
	kit.Check(b, b.store.Recover(b.store.Err()))
}

// A producer is an instance of a transactional id that a test drives.
type producer struct {
	b       *fixture
	id      string
	local   bool
	keep    bool // its protocol keeps the epoch
	timeout time.Duration
	now     Producer
}

func (b *fixture) local(id string) *producer {
	return &producer{b: b, id: id, local: true, timeout: timeout}
}
func (b *fixture) external(id string) *producer { return &producer{b: b, id: id, timeout: timeout} }

// keepingEpoch switches the producer to an older protocol, which keeps the epoch.
func (p *producer) keepingEpoch() *producer {
	p.keep = true
	return p
}

// mustInit initializes the producer or fails the test.
func (p *producer) mustInit() *producer {
	p.b.Helper()
	kit.Check(p.b, p.init())
	return p
}

func (p *producer) init() error { return p.initAs(nil) }

func (p *producer) initAs(own *Producer) error {
	p.b.Helper()
	now, err := p.b.c.Init(bg, InitRequest{ID: p.id, Timeout: p.timeout, Own: own, Local: p.local})
	if err == nil {
		p.now = now
	}
	return err
}

// recordIssued records the result of an Init and fails if it was issued before.
func (p *producer) recordIssued() {
	p.b.Helper()
	p.b.issued.Lock()
	defer p.b.issued.Unlock()
	if holder, ok := p.b.issued.by[p.now]; ok {
		p.b.Fatalf("%v was handed out to %s, and now to %s", p.now, holder, p.id)
	}
	p.b.issued.by[p.now] = p.id
}

func (p *producer) add(parts ...meta.PartitionID) error {
	return p.b.c.AddPartitions(bg, p.id, p.now, parts...)
}

// write adds the partitions, and writes a value to each.
func (p *producer) write(value string, parts ...meta.PartitionID) error {
	if err := p.add(parts...); err != nil {
		return err
	}
	for _, x := range parts {
		if err := p.b.logs.append(x, p.now, value); err != nil {
			return err
		}
	}
	return nil
}

func (p *producer) wrote(value string, parts ...meta.PartitionID) {
	p.b.Helper()
	kit.Check(p.b, p.write(value, parts...))
}

// offset has it commit an offset of a group.
func (p *producer) offset(group string, x meta.PartitionID, o int64) error {
	return p.b.c.CommitOffsets(bg, p.id, p.now, group, map[meta.PartitionID]meta.Offset{x: {Offset: o}},
		func(_ bool, hold func() error) error { return hold() })
}

func (p *producer) offsets(group string, x meta.PartitionID, o int64) {
	p.b.Helper()
	kit.Check(p.b, p.offset(group, x, o))
}

// end ends the transaction and adopts the returned producer.
func (p *producer) end(commit bool) error {
	next, err := p.endAs(p.now, commit)
	if err == nil {
		p.now = next
	}
	return err
}

func (p *producer) endAs(prod Producer, commit bool) (Producer, error) {
	return p.b.c.End(bg, EndRequest{ID: p.id, Producer: prod, Commit: commit, KeepEpoch: p.keep})
}

func (p *producer) commit() { p.b.Helper(); kit.Check(p.b, p.end(true)) }
func (p *producer) abort()  { p.b.Helper(); kit.Check(p.b, p.end(false)) }

func (p *producer) leave() error { return p.b.c.Leave(bg, p.id, p.now) }

// later is the producer n epochs later.
func (p Producer) later(n int16) Producer { return Producer{p.ID, p.Epoch + n} }

// wantState requires the current state of an id.
func (b *fixture) wantState(id string, s State, now Producer) {
	b.Helper()
	synctest.Wait()
	d := kit.Must(b.c.Describe(id))(b)
	if d.State != s || d.Producer != now {
		b.Fatalf("%s: %v %v, want %v %v", id, d.State, d.Producer, s, now)
	}
}

// wantOutcome requires the outcome of a value in all of the partitions.
func (b *fixture) wantOutcome(value string, want outcome, parts ...meta.PartitionID) {
	b.Helper()
	for _, p := range parts {
		if got := b.logs.outcomes(p)[value]; got != want {
			b.Fatalf("%s is %q in %v, want %q", value, got, p, want)
		}
	}
}

// wantOffset requires the offset that a group has in a partition, -1 for none.
func (b *fixture) wantOffset(group string, p meta.PartitionID, want int64) {
	b.Helper()
	if got := b.offsetOf(group, p); got != want {
		b.Fatalf("group %s has offset %d, want %d", group, got, want)
	}
}

func (b *fixture) offsetOf(group string, p meta.PartitionID) int64 {
	b.Helper()
	o, ok, err := b.store.Offset(p, group)
	kit.Check(b, err)
	if !ok {
		return -1
	}
	return o.Offset
}

// wantPending requires whose transaction holds an offset.
func (b *fixture) wantPending(group string, p meta.PartitionID, want string) {
	b.Helper()
	if got := b.c.Pending(Offset{group, p}); got != want {
		b.Fatalf("the offset is held by %q, want %q", got, want)
	}
}

// agrees requires that no value has two outcomes, and returns the one of each.
func (b *fixture) agrees() map[string]outcome {
	b.Helper()
	all := map[string]outcome{}
	for p := range b.logs.logs {
		for v, o := range b.logs.outcomes(p) {
			if was, ok := all[v]; ok && was != o {
				b.Fatalf("%s is %s in one partition and %s in another", v, was, o)
			}
			all[v] = o
		}
	}
	return all
}

// markers are the markers in a log, in order.
func (b *fixture) markers(p meta.PartitionID) (ms []string) {
	b.logs.at(p, func(l *fakeLog) {
		for _, e := range l.entries {
			if e.marker {
				ms = append(ms, fmt.Sprintf("%v commit=%v", e.Producer, e.commit))
			}
		}
	})
	return ms
}

// wantMarkers requires the markers of a log.
func (b *fixture) wantMarkers(p meta.PartitionID, want ...string) {
	b.Helper()
	if got := b.markers(p); !slices.Equal(got, want) {
		b.Fatalf("%v has markers %q, want %q", p, got, want)
	}
}

// fakeLogs are logs in memory, with the rules of package log for producers and markers.
type fakeLogs struct {
	mu   sync.Mutex
	logs map[meta.PartitionID]*fakeLog
	// hook is called before each step, without the lock; an error makes it fail.
	hook func(step string) error
}

type fakeLog struct {
	all     *fakeLogs
	id      meta.PartitionID
	entries []entry
	durable int
	handle  *fakeHandle // nil: offline
	held    chan struct{}
	deleted bool
}

// entry is a batch or a marker.
type entry struct {
	Producer
	marker, commit bool
	coordinator    int32
	value          string
}

// fakeHandle is a log handle, valid until the log is reopened.
type fakeHandle struct {
	l    *fakeLog
	dead chan struct{}
}

// outcome is what a reader is told of a batch.
type outcome string

const (
	open      outcome = "open"
	committed outcome = "committed"
	aborted   outcome = "aborted"
)

func newFakeLogs(parts ...meta.PartitionID) *fakeLogs {
	f := &fakeLogs{logs: map[meta.PartitionID]*fakeLog{}}
	for _, p := range parts {
		l := &fakeLog{all: f, id: p}
		l.handle = &fakeHandle{l, make(chan struct{})}
		f.logs[p] = l
	}
	return f
}

// cut returns the logs after a crash: their durable entries and a share of the rest. They are not open yet.
func (f *fakeLogs) cut(share float64) *fakeLogs {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := &fakeLogs{logs: map[meta.PartitionID]*fakeLog{}}
	for p, l := range f.logs {
		keep := l.durable + int(share*float64(len(l.entries)-l.durable)+0.5)
		n.logs[p] = &fakeLog{all: n, id: p, entries: slices.Clone(l.entries[:keep]), durable: keep, deleted: l.deleted}
	}
	return n
}

func (f *fakeLogs) step(format string, args ...any) error {
	f.mu.Lock()
	hook := f.hook
	f.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(fmt.Sprintf(format, args...))
}

// setHook sets the hook.
func (f *fakeLogs) setHook(hook func(step string) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hook = hook
}

func (f *fakeLogs) at(p meta.PartitionID, fn func(l *fakeLog)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn(f.logs[p])
}

// Log implements Logs.
func (f *fakeLogs) Log(p meta.PartitionID) (Log, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	switch {
	case l == nil || l.deleted:
		return nil, kafka.ErrUnknownTopic
	case l.handle == nil:
		return nil, kafka.ErrPartitionFailed
	}
	return l.handle, nil
}

// AppendMarker implements Logs.
func (f *fakeLogs) AppendMarker(p meta.PartitionID, e Marker) (func(ctx context.Context) error, error) {
	if err := f.step("mark %v %v commit=%v as %d", p, Producer{e.ProducerID, e.Epoch}, e.Commit, e.MarkerEpoch); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	if l == nil || l.deleted {
		return nil, nil
	}
	if l.handle == nil {
		return nil, kafka.ErrPartitionFailed
	}
	upto, err := l.mark(e)
	if err != nil {
		return nil, err
	}
	handle := l.handle
	return func(ctx context.Context) error { return handle.WaitDurable(ctx, upto) }, nil
}

func (l *fakeLog) mark(e Marker) (upto int64, err error) {
	epoch, coordinator, open := l.producer(e.ProducerID)
	switch {
	case epoch >= e.MarkerEpoch && e.MarkerEpoch > e.Epoch:
		return int64(len(l.entries)), nil
	case open && epoch != e.Epoch:
		return 0, kafka.ErrConcurrentTxns
	case epoch > e.MarkerEpoch || coordinator > e.CoordinatorEpoch:
		return 0, kafka.ErrFenced
	}
	l.entries = append(l.entries, entry{
		Producer: Producer{e.ProducerID, e.MarkerEpoch}, marker: true, commit: e.Commit, coordinator: e.CoordinatorEpoch,
	})
	return int64(len(l.entries)), nil
}

// producer is what the log knows of a producer: its epoch, -1 if nothing, its coordinator's, and whether it has a
// transaction open.
func (l *fakeLog) producer(id int64) (epoch int16, coordinator int32, open bool) {
	epoch, coordinator = -1, -1
	for _, e := range l.entries {
		if e.ID == id {
			epoch, open = e.Epoch, !e.marker
			if e.marker {
				coordinator = e.coordinator
			}
		}
	}
	return epoch, coordinator, open
}

// append appends a batch of a transaction.
func (f *fakeLogs) append(p meta.PartitionID, prod Producer, value string) error {
	if err := f.step("append %v %v", p, prod); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	if l.deleted {
		return kafka.ErrUnknownTopic
	}
	if l.handle == nil {
		return kafka.ErrPartitionFailed
	}
	switch epoch, _, open := l.producer(prod.ID); {
	case prod.Epoch < epoch:
		return kafka.ErrFenced
	case prod.Epoch > epoch && open:
		return kafka.ErrConcurrentTxns
	}
	l.entries = append(l.entries, entry{Producer: prod, value: value})
	return nil
}

// outcomes is what a reader is told of every value in a log.
func (f *fakeLogs) outcomes(p meta.PartitionID) map[string]outcome {
	f.mu.Lock()
	defer f.mu.Unlock()
	all := map[string]outcome{}
	pending := map[int64][]string{}
	for _, e := range f.logs[p].entries {
		switch {
		case !e.marker:
			pending[e.ID] = append(pending[e.ID], e.value)
			all[e.value] = open
		default:
			for _, v := range pending[e.ID] {
				all[v] = aborted
				if e.commit {
					all[v] = committed
				}
			}
			delete(pending, e.ID)
		}
	}
	return all
}

// openTxns are the producers that have a transaction open in a log.
func (l *fakeLog) openTxns() (ps []Producer) {
	seen := map[int64]bool{}
	for _, e := range slices.Backward(l.entries) {
		if !seen[e.ID] && !e.marker {
			ps = append(ps, e.Producer)
		}
		seen[e.ID] = true
	}
	return ps
}

// fail takes a log offline, with all but some of what is not durable.
func (f *fakeLogs) fail(p meta.PartitionID, share float64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	l.entries = l.entries[:l.durable+int(share*float64(len(l.entries)-l.durable)+0.5)]
	close(l.handle.dead)
	l.handle, l.held = nil, nil
}

// reopen opens a log and first aborts its orphaned transactions.
func (f *fakeLogs) reopen(c *Coordinator, p meta.PartitionID, epoch int32) {
	f.mu.Lock()
	l := f.logs[p]
	open := l.openTxns()
	f.mu.Unlock()
	for _, prod := range open {
		if c.Owner(prod) != "" {
			continue
		}
		f.mu.Lock()
		_, err := l.mark(Marker{ProducerID: prod.ID, Epoch: prod.Epoch, MarkerEpoch: prod.Epoch, CoordinatorEpoch: epoch})
		f.mu.Unlock()
		if err != nil {
			c.AbortOrphan(p, prod)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l.handle = &fakeHandle{l, make(chan struct{})}
}

// hold keeps what is appended to a log from becoming durable, until the function that it returns is called.
func (f *fakeLogs) hold(p meta.PartitionID) (letGo func()) {
	held := make(chan struct{})
	f.at(p, func(l *fakeLog) { l.held = held })
	return func() {
		f.at(p, func(l *fakeLog) {
			if l.held == held {
				l.held = nil
				close(held)
			}
		})
	}
}

// releaseAll ends every hold.
func (f *fakeLogs) releaseAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.logs {
		if l.held != nil {
			close(l.held)
			l.held = nil
		}
	}
}

func (f *fakeLogs) remove(p meta.PartitionID) { f.at(p, func(l *fakeLog) { l.deleted = true }) }

// EndOffset implements Log.
func (x *fakeHandle) EndOffset() int64 {
	x.l.all.mu.Lock()
	defer x.l.all.mu.Unlock()
	return int64(len(x.l.entries))
}

// WaitDurable implements Log.
func (x *fakeHandle) WaitDurable(ctx context.Context, upto int64) error {
	f := x.l.all
	if err := f.step("durable %v %d", x.l.id, upto); err != nil {
		return err
	}
	f.mu.Lock()
	held := x.l.held
	f.mu.Unlock()
	if held != nil {
		select {
		case <-held:
		case <-x.dead:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if x.l.deleted {
		return nil
	}
	if x.l.handle != x {
		return kafka.ErrPartitionFailed
	}
	x.l.durable = max(x.l.durable, int(upto))
	return nil
}

// eachKind runs fn with a producer of each kind.
func eachKind(t *testing.T, fn func(b *fixture, p *producer)) {
	t.Helper()
	for name, make := range map[string]func(b *fixture) *producer{
		"local":               func(b *fixture) *producer { return b.local("x") },
		"remote":              func(b *fixture) *producer { return b.external("x") },
		"remote, keeps epoch": func(b *fixture) *producer { return b.external("x").keepingEpoch() },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) { fn(b, make(b)) })
		})
	}
}

// hookless runs fn; it is a step of the test and not of the coordinator.
func (f *fakeLogs) hookless(fn func() error) error {
	f.mu.Lock()
	hook := f.hook
	f.mu.Unlock()
	f.setHook(nil)
	defer f.setHook(hook)
	return fn()
}
