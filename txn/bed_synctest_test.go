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

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/internal/wheel"
)

const (
	timeout = 10 * time.Second // of the producers, unless they say else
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

// issued are the producers that have been handed out, over all lives.
type issued struct {
	sync.Mutex
	by map[Producer]string // to whom: the id, and the call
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

// start begins a life: the store, the coordinator, the logs, and what is left to be done.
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
	testkit.Check(b, err)
	var clean bool
	clean, b.epoch, err = b.store.MarkOpen()
	testkit.Check(b, err)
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
	testkit.Check(b, err)
	for p, l := range b.logs.logs {
		if l.life == nil && !l.deleted {
			b.logs.reopen(b.c, p, b.epoch)
		}
	}
}

// stop ends the life in order.
func (b *fixture) stop() {
	b.Helper()
	b.logs.setHook(nil)
	b.logs.releaseAll()
	b.c.Close(bg)
	_ = b.store.MarkClean(nil, true) // one that has failed is not
	b.crash()
}

// crash ends it without a word to the coordinator.
func (b *fixture) crash() {
	b.wheel.Close()
	_ = b.store.Close() // one that has failed says so
	synctest.Wait()
}

// A loss is how much is left of what was not synced when a process ends: a share, or all and in order.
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

// restart goes on in the next process.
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

// advance lets time go by.
func (b *fixture) advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// failing is a rule under which nothing can be written.
func failing(op vfs.Op) error {
	if op.Kind == vfs.OpRead || op.Kind == vfs.OpWindow {
		return nil
	}
	return syscall.EIO
}

// failSync is a rule under which nothing can be synced: what was written is there, and was not promised.
func failSync(op vfs.Op) error {
	if op.Kind == vfs.OpSync {
		return syscall.EIO
	}
	return nil
}

// failStore makes the disk refuse to write, and has the store find out.
func (b *fixture) failStore() {
	b.Helper()
	b.disk.Inject(failing)
	batch := b.store.NewBatch()
	batch.DeleteGroup("another")
	is(b, batch.Commit(true), kafka.ErrMetaFailed)
}

// repairStore makes the disk and the store work again.
func (b *fixture) repairStore() {
	b.Helper()
	b.disk.Inject(nil)
	testkit.Check(b, b.store.Recover(b.store.Err()))
}

// A producer is an instance of a transactional id, as a test plays it.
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
func (b *fixture) remote(id string) *producer { return &producer{b: b, id: id, timeout: timeout} }

// keepingEpoch makes it one whose epoch stays.
func (p *producer) keepingEpoch() *producer {
	p.keep = true
	return p
}

// mustInit has the producer begin its life.
func (p *producer) mustInit() *producer {
	p.b.Helper()
	testkit.Check(p.b, p.init())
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

// recordIssued notes that an Init has handed the producer out, which must be the first time.
func (p *producer) recordIssued() {
	p.b.Helper()
	p.b.issued.Lock()
	defer p.b.issued.Unlock()
	if who, ok := p.b.issued.by[p.now]; ok {
		p.b.Fatalf("%v was handed out to %s, and now to %s", p.now, who, p.id)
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
	testkit.Check(p.b, p.write(value, parts...))
}

// offset has it commit an offset of a group.
func (p *producer) offset(group string, x meta.PartitionID, o int64) error {
	return p.b.c.CommitOffsets(bg, p.id, p.now, group, map[meta.PartitionID]meta.Offset{x: {Offset: o}},
		func(_ bool, hold func() error) error { return hold() })
}

func (p *producer) offsets(group string, x meta.PartitionID, o int64) {
	p.b.Helper()
	testkit.Check(p.b, p.offset(group, x, o))
}

// end ends the transaction; the next one is of what it answers.
func (p *producer) end(commit bool) error {
	next, err := p.endAs(p.now, commit)
	if err == nil {
		p.now = next
	}
	return err
}

func (p *producer) endAs(who Producer, commit bool) (Producer, error) {
	return p.b.c.End(bg, EndRequest{ID: p.id, Producer: who, Commit: commit, KeepEpoch: p.keep})
}

func (p *producer) commit() { p.b.Helper(); testkit.Check(p.b, p.end(true)) }
func (p *producer) abort()  { p.b.Helper(); testkit.Check(p.b, p.end(false)) }

func (p *producer) leave() error { return p.b.c.Leave(bg, p.id, p.now) }

// later is the producer n epochs later.
func (p Producer) later(n int16) Producer { return Producer{p.ID, p.Epoch + n} }

// wantState requires what an id is now.
func (b *fixture) wantState(id string, s State, now Producer) {
	b.Helper()
	synctest.Wait()
	d, err := b.c.Describe(id)
	testkit.Check(b, err)
	if d.State != s || d.Producer != now {
		b.Fatalf("%s: %v %v, want %v %v", id, d.State, d.Producer, s, now)
	}
}

// wantOutcome requires what a reader is told of a value, in all of the partitions.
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
	testkit.Check(b, err)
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
