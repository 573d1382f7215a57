package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

const leaseTime = 30 * time.Second

var jobs = kafka.TopicPartition{Topic: "jobs"}

// fixture is one queue with one member, on the real store and a simulated disk.
type fixture struct {
	*testing.T
	settings meta.Queue
	options  member.Options
	limits   ledger.Limits
	engine   *fakeEngine
	log      *fakeLog // partition 0 of "jobs"
	second   *fakeLog // partition 1
	more     *fakeLog // the topic "more"
	disk     *vfs.Sim
	skew     atomic.Int64 // of the wall clock, in ms
	asleep   atomic.Int64 // the time for which the host has slept, in ns

	store       *meta.Store
	wheel       *wheel.Wheel
	coordinator *Coordinator
	member      *Member
	queue       *Queue
}

// withQueue runs a test in virtual time, with that many durable records in f.log. Limits change no result, so it runs
// with tiny ones too.
func withQueue(t *testing.T, settings meta.Queue, records int, test func(f *fixture)) {
	all := map[string]ledger.Limits{"default": ledger.DefaultLimits, "tiny1": ledger.TinyLimits(1), "tiny3": ledger.TinyLimits(3)}
	for name, limits := range all {
		t.Run(name, func(t *testing.T) { withLimits(t, limits, settings, records, test) })
	}
}

// withLimits is withQueue for one set of limits. The queue works on "jobs" and has 5 attempts, unless the settings say
// otherwise.
func withLimits(t *testing.T, limits ledger.Limits, settings meta.Queue, records int, test func(f *fixture)) {
	if settings.Topics == nil {
		settings.Topics = []string{jobs.Topic}
	}
	settings.MaxAttempts = cmp.Or(settings.MaxAttempts, 5)
	settings.Lease = leaseTime
	synctest.Test(t, func(t *testing.T) {
		e := newFakeEngine()
		f := &fixture{
			T: t, settings: settings, limits: limits, engine: e, disk: vfs.NewSim(1),
			log: e.logs[0][0], second: e.logs[0][1], more: e.logs[1][0],
		}
		for range records {
			f.log.add(record{})
		}
		kit.Check(t, f.disk.Mkdir("/meta"))
		kit.Check(t, f.disk.SyncDir("/"))
		f.start(true)
		defer f.close()
		f.join()
		test(f)
		kit.Check(t, f.queue.CheckInvariants())
	})
}

// start opens the store and the coordinator, but not the queue.
func (f *fixture) start(create bool) {
	f.engine.restart()
	f.store = kit.Must(meta.Open(meta.Options{FS: f.disk, Dir: "/meta", Create: create, Ballast: "/BALLAST"}))(f)
	if f.limits != ledger.DefaultLimits { // so that even the first checkpoint forms pages
		f.store.RaiseFormat()
	}
	f.wheel = wheel.New(wheel.Options{})
	f.coordinator = kit.Must(New(Options{
		Store: f.store, Host: f.engine, Wheel: f.wheel, Logger: slog.New(slog.DiscardHandler),
		Now:    func() int64 { return time.Now().UnixMilli() + f.skew.Load() },
		Asleep: func() time.Duration { return time.Duration(f.asleep.Load()) },
	}))(f)
	f.coordinator.SetLimits(f.limits)
	f.coordinator.Start()
	f.queue = f.coordinator.Queue("q")
}

// join opens the queue with the fixture's settings.
func (f *fixture) join() {
	f.member = kit.Must(f.coordinator.Join(f.Context(), "q", f.settings, f.options))(f)
	f.queue = f.member.Queue()
}

// leave closes the queue. The engine goes on.
func (f *fixture) leave() {
	f.member.Leave()
	kit.Check(f, f.queue.Flush(f.Context()))
	synctest.Wait()
}

func (f *fixture) open() {
	f.start(false)
	f.join()
}

func (f *fixture) close() {
	f.coordinator.Close()
	f.wheel.Close()
	_ = f.store.Close() // some tests have made it fail
}

// reopen closes the queue cleanly, and opens it again after a pause.
func (f *fixture) reopen(pause time.Duration) {
	kit.Check(f, f.queue.CheckInvariants())
	f.close()
	time.Sleep(pause)
	f.open()
}

// crash opens the queue again from what is durable now.
func (f *fixture) crash() {
	image := f.disk.Crash()
	f.close()
	f.disk = image
	f.open()
}

func (f *fixture) acquire(max int, wait time.Duration) ([]*lease.Lease, error) {
	ctx, cancel := context.WithTimeout(f.Context(), wait)
	defer cancel()
	return f.member.Acquire(ctx, max)
}

// acquireNow returns up to max jobs, as far as they can start without time passing.
func (f *fixture) acquireNow(max int) (leases []*lease.Lease) {
	for len(leases) < max {
		ctx, cancel := context.WithCancel(f.Context())
		result := make(chan []*lease.Lease)
		go func() {
			got, _ := f.member.Acquire(ctx, max-len(leases))
			result <- got
		}()
		synctest.Wait()
		cancel()
		got := <-result
		if len(got) == 0 {
			break
		}
		leases = append(leases, got...)
	}
	return leases
}

// describeLeases returns each as "offset/attempt". One that is not in f.log has its partition in front.
func describeLeases(leases []*lease.Lease) (texts []string) {
	for _, l := range leases {
		text := fmt.Sprintf("%d/%d", l.Offset, l.Attempt)
		if l.TopicPartition != jobs {
			text = fmt.Sprintf("%s%d:%s", l.Topic, l.Partition, text)
		}
		texts = append(texts, text)
	}
	return texts
}

// take waits for a job, acquires all that it can get then, and expects these deliveries; see describeLeases.
func (f *fixture) take(want ...string) []*lease.Lease {
	f.Helper()
	leases := kit.Must(f.acquire(1000, time.Hour))(f)
	leases = append(leases, f.acquireNow(1000)...)
	kit.Eq(f, "deliveries", describeLeases(leases), want)
	return leases
}

// drain accepts jobs one by one until none can start, and returns them; see describeLeases.
func (f *fixture) drain() (texts []string) {
	for leases := f.acquireNow(1); len(leases) > 0; leases = f.acquireNow(1) {
		texts = append(texts, describeLeases(leases)...)
		f.accept(leases...)
	}
	return texts
}

// wantDrained expects these deliveries of drain, in any order.
func (f *fixture) wantDrained(want ...string) {
	f.Helper()
	kit.Eq(f, "deliveries", slices.Sorted(slices.Values(f.drain())), slices.Sorted(slices.Values(want)))
}

// takeAfter is take for deliveries that are due after that time.
func (f *fixture) takeAfter(due time.Duration, want ...string) []*lease.Lease {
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
func (f *fixture) answer(acks ...lease.Ack) {
	f.Helper()
	commit := kit.Must(f.member.Acknowledge(acks...))(f)
	kit.Check(f, commit.Wait(f.Context()))
}

func (f *fixture) accept(leases ...*lease.Lease) {
	f.Helper()
	for _, l := range leases {
		f.answer(lease.Ack{Lease: l})
	}
}

func (f *fixture) cancel(filter query.Filter) int64 {
	f.Helper()
	return kit.Must(f.queue.Operator.Cancel(f.Context(), filter))(f)
}

// find returns the selected jobs, each as "offset state".
func (f *fixture) find(filter query.Filter) (all []string) {
	f.Helper()
	for job, err := range f.queue.Reader.Scan(f.Context(), query.Query{Filter: filter}) {
		kit.Check(f, err)
		all = append(all, fmt.Sprint(job.Record.Offset, " ", job.Status.State))
	}
	return all
}

// inspect calls fn with the lock, once the queue has nothing to do. Unlike a call of the queue, it makes it read nothing.
func inspect[T any](f *fixture, fn func(p *partition) T) T {
	synctest.Wait()
	f.queue.ledger.Mu.Lock()
	defer f.queue.ledger.Mu.Unlock()
	return fn(f.queue.partition(jobs))
}

// classified returns the offset up to which the queue has read f.log.
func (f *fixture) classified() int64 {
	return inspect(f, func(p *partition) int64 { return p.Table.Next() })
}

// entries returns the number of entries of an index in all tables.
func (f *fixture) entries(i jobtable.Index) int64 {
	return inspect(f, func(*partition) (n int64) {
		for _, p := range f.queue.partitions() {
			if p.Table != nil {
				n += p.Table.Spans(i)
			}
		}
		return n
	})
}

func (f *fixture) describe() Stats { return kit.Must(f.queue.Stats(stats.FromLogs))(f) }

// dead returns the dead records, each as "offset: reason".
func (f *fixture) dead() (all []string) {
	f.Helper()
	for d, err := range f.queue.Reader.Scan(f.Context(), query.Query{States: rules.DeadStates}) {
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
