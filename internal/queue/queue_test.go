package queue

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/internal/wheel"
)

const leaseTime = 30 * time.Second

var jobs = kafka.TopicPartition{Topic: "jobs"}

// fakeEngine is a Host with one topic of one partition, and that partition's Log. Each batch has one record.
type fakeEngine struct {
	mu                  sync.Mutex
	start, durable, end int64
	wake                func()
	watched             bool
	copies              []Copy // in the dead-letter topic
	copyErr             error
}

func (e *fakeEngine) change(fn func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	fn()
	if e.watched {
		e.wake()
	}
}

// write appends records without syncing them.
func (e *fakeEngine) write(records int64) { e.change(func() { e.end += records }) }

func (e *fakeEngine) Topic(string) (meta.TopicID, int) { return meta.TopicID{1}, 1 }

func (e *fakeEngine) Used(meta.TopicID) []int32 { return []int32{0} }

func (e *fakeEngine) Estimate(_ meta.PartitionID, from, to int64) (records, first int64, err error) {
	return e.Count(from, to)
}

func (e *fakeEngine) Claim(_, _ string, _ meta.Queue, register func()) error {
	register()
	return nil
}

func (e *fakeEngine) Log(_ meta.PartitionID, wake func()) Log {
	e.change(func() { e.wake = wake })
	return e
}

func (e *fakeEngine) Copy(_ string, copies []Copy) []error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.copyErr == nil {
		e.copies = append(e.copies, copies...)
	}
	return slices.Repeat([]error{e.copyErr}, len(copies))
}

func (e *fakeEngine) Bounds() (Bounds, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return Bounds{Start: e.start, Durable: e.durable, Stable: e.end, End: e.end, OpenedAt: e.end}, nil
}

func (e *fakeEngine) OpenTxns() []jobtable.OpenTxn { return nil }

func (e *fakeEngine) Space() Space { return SpaceAmple }

func (e *fakeEngine) Read(offset, _ int64, _ *batch.Decompressor) (batch.Batch, int64, error) {
	var builder batch.Builder
	builder.Reset(nil)
	builder.Append(0, nil, fmt.Append(nil, "job ", offset), nil)
	b := builder.Seal(batch.NoProducer())
	b.SetOffset(offset, 0)
	return b, offset + 1, nil
}

func (e *fakeEngine) Release() {}

func (e *fakeEngine) NoteJobs() {}

func (e *fakeEngine) Watch(on bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.watched = on
}

func (e *fakeEngine) Sync(upTo int64) error {
	e.change(func() { e.durable = max(e.durable, upTo) })
	return nil
}

func (e *fakeEngine) Precede(int64) (meta.Condition, bool) { return nil, false }

func (e *fakeEngine) SweptBefore() int64 { return 0 }

func (e *fakeEngine) Count(from, to int64) (records, first int64, err error) {
	bounds, _ := e.Bounds()
	return max(min(to, bounds.Stable)-from, 0), 0, nil
}

// fixture is one queue with one member, on the real store and a simulated disk.
type fixture struct {
	*testing.T
	settings meta.Queue
	engine   *fakeEngine
	disk     *vfs.Sim

	store       *meta.Store
	wheel       *wheel.Wheel
	coordinator *Coordinator
	member      *Member
	queue       *Queue
}

// withQueue runs a test in virtual time, with that many durable records in the topic.
func withQueue(t *testing.T, settings meta.Queue, records int64, test func(f *fixture)) {
	settings.Topics = []string{jobs.Topic}
	settings.Lease = leaseTime
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, settings: settings, engine: &fakeEngine{durable: records, end: records}, disk: vfs.NewSim(1)}
		kit.Check(t, f.disk.Mkdir("/meta"))
		kit.Check(t, f.disk.SyncDir("/"))
		f.open(true)
		defer f.close()
		test(f)
	})
}

func (f *fixture) open(create bool) {
	f.store = kit.Must(meta.Open(meta.Options{FS: f.disk, Dir: "/meta", Create: create, Ballast: "/BALLAST"}))(f)
	f.wheel = wheel.New(wheel.Options{})
	f.coordinator = kit.Must(New(Options{
		Store: f.store, Host: f.engine, Wheel: f.wheel, Logger: slog.New(slog.DiscardHandler),
		Now: func() int64 { return time.Now().UnixMilli() },
	}))(f)
	f.member = kit.Must(f.coordinator.Join(f.Context(), "q", f.settings, MemberOptions{}))(f)
	f.queue = f.member.Queue()
}

func (f *fixture) close() {
	f.coordinator.Close()
	f.wheel.Close()
	_ = f.store.Close() // some tests have made it fail
}

// reopen closes the queue cleanly, and opens it again after a pause.
func (f *fixture) reopen(pause time.Duration) {
	f.close()
	time.Sleep(pause)
	f.open(false)
}

// crash opens the queue again from what is durable now.
func (f *fixture) crash() {
	image := f.disk.Crash()
	f.close()
	f.disk = image
	f.open(false)
}

func (f *fixture) acquire(max int, wait time.Duration) ([]*Lease, error) {
	ctx, cancel := context.WithTimeout(f.Context(), wait)
	defer cancel()
	return f.member.Acquire(ctx, max)
}

// take acquires all it can get, and expects these deliveries, each as "offset/attempt".
func (f *fixture) take(want ...string) []*Lease {
	f.Helper()
	leases := kit.Must(f.acquire(1000, time.Hour))(f)
	var got []string
	for _, l := range leases {
		got = append(got, fmt.Sprintf("%d/%d", l.Offset, l.Attempt))
	}
	kit.Eq(f, "deliveries", got, want)
	return leases
}

// takeAfter is take for deliveries that are due after that time.
func (f *fixture) takeAfter(due time.Duration, want ...string) []*Lease {
	f.Helper()
	began := time.Now()
	leases := f.take(want...)
	const ticks = 3 * time.Millisecond // of the wheel, which rounds up
	if waited := time.Since(began); waited < due-ticks || waited > due+ticks {
		f.Fatalf("delivered after %v, want %v", waited, due)
	}
	return leases
}

func (f *fixture) takeNothing() {
	f.Helper()
	if leases, err := f.acquire(1, 2*leaseTime); err == nil {
		f.Fatalf("offset %d is delivered", leases[0].Offset)
	}
}

// answer gives the acknowledgements, and waits until they are durable.
func (f *fixture) answer(acks ...Ack) {
	f.Helper()
	commit := kit.Must(f.member.Acknowledge(acks...))(f)
	kit.Check(f, commit.Wait(f.Context()))
}

func (f *fixture) describe() Stats { return kit.Must(f.queue.Stats(FromLogs))(f) }

// dead returns the dead records, each as "offset: reason".
func (f *fixture) dead() (all []string) {
	f.Helper()
	for d, err := range f.queue.Scan(f.Context(), Query{Filter: Filter{States: DeadStates}}) {
		kit.Check(f, err)
		all = append(all, fmt.Sprintf("%d: %s", d.Record.Offset, d.Status.Reason))
	}
	return all
}

func (f *fixture) wantError(got, want error) {
	f.Helper()
	if !errors.Is(got, want) {
		f.Fatalf("got error %v, want %v", got, want)
	}
}
