package streamtest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// fault is one fault that is set. All its functions are optional.
type fault struct {
	// name is the call that has set the fault. It is empty if the fault need not fire, or fires as soon as it is set.
	name            string
	fired, isLifted atomic.Bool
	// firesAt reports whether a partition has entered a state because of the fault.
	firesAt func(tp stream.TopicPartition, state stream.PartitionState) bool

	// begin is called when the fault is set, and for each later engine. end is called when it is lifted.
	begin func(in *instance) error
	end   func(in *instance)
	// crash is called when an engine is killed, and frees the goroutines that the fault holds.
	crash func()

	rule  func(op vfs.Op) error // see vfs.Sim.Inject
	full  bool                  // the disk reports no free space
	sync  broker.SyncFault
	stall func() // see vfs.Sim.DelaySyncs
	// ownSyncs suspends the journal, so that the sync of one file makes no other durable. A rule does that too.
	ownSyncs bool
	commit   *commitFault
	// expires reports whether a wait that has so much time left ends at once, after the effect of its call.
	expires func(left time.Duration) bool
	slow    *slowRecord
}

// faults are the faults of an engine and its successors. It implements broker.Faults.
type faults struct {
	mu   sync.Mutex // held to change the fields; the engine never takes it
	in   atomic.Pointer[instance]
	list atomic.Pointer[[]*fault] // oldest first; replaced, never changed

	isWaiting, skipsWaits atomic.Bool // for the deadline of a call; see expireIf
	keepsDeadlines        atomic.Bool // see WithoutDeadlineFaults
	hasExpiredEarly       atomic.Bool // a call has run out of time before its context ended
}

// setFault sets f on eng, and returns the function that lifts it.
func setFault(t testing.TB, eng *stream.Engine, f *fault) (lift func()) {
	t.Helper()
	in := instanceOf(t, eng)
	fs := in.faults
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.in.Load() != in {
		t.Fatalf("streamtest: %s", staleEngine)
	}
	if f.begin != nil {
		if err := f.begin(in); err != nil && !in.halted.Load() {
			t.Fatalf("streamtest: cannot set the fault: %v", err)
		}
	}
	fs.publish(append(slices.Clone(fs.all()), f))
	if f.name != "" && in.machine != nil { // a crash of Torture may come before the fault
		requireFiring(t, f.name, callLift, func() bool { return f.fired.Load() || f.isLifted.Load() })
	}
	return func() {
		f.isLifted.Store(true)
		fs.lift(f)
	}
}

// named sets the name of a fault, and so requires it to fire.
func (f *fault) named(format string, args ...any) *fault {
	f.name = fmt.Sprintf(format, args...)
	return f
}

// add sets a fault that has no begin function.
func (fs *faults) add(f *fault) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.publish(append(slices.Clone(fs.all()), f))
}

func (fs *faults) all() []*fault {
	if list := fs.list.Load(); list != nil {
		return *list
	}
	return nil
}

// attach moves the faults to an engine that has no clients yet.
func (fs *faults) attach(in *instance) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.in.Store(in)
	in.faults, internals.Broker(in.eng).Injection.Faults = fs, fs
	internals.Broker(in.eng).Injection.SetSyncFault(fs.beforeSync)
	internals.Broker(in.eng).Injection.ObserveStates(fs.noteState)
	list := fs.all()
	for _, f := range list {
		if f.begin != nil {
			_ = f.begin(in) // its topic may be gone
		}
	}
	if len(list) > 0 {
		fs.publish(list)
	}
}

// publish puts list into effect. mu is held.
func (fs *faults) publish(list []*fault) {
	fs.list.Store(&list)
	in, free := fs.in.Load(), int64(-1)
	if slices.ContainsFunc(list, func(f *fault) bool { return f.full }) {
		free = in.minFree
	}
	internals.Broker(in.eng).Injection.SuspendJournal(slices.ContainsFunc(list, func(f *fault) bool { return f.rule != nil || f.ownSyncs }))
	in.disk.ReportFree(free)
	in.disk.DelaySyncs(nil)
	if slices.ContainsFunc(list, func(f *fault) bool { return f.stall != nil }) {
		in.disk.DelaySyncs(fs.stall)
	}
	in.disk.Inject(func(op vfs.Op) error {
		for _, f := range list {
			if f.rule == nil || in.halted.Load() {
				continue
			}
			if err := f.rule(op); err != nil {
				f.fired.Store(true)
				if op.Kind == vfs.OpSync && topicOf(op) != "" {
					in.syncFailed.Store(true)
				}
				return err
			}
		}
		return nil
	})
}

// noteState is the engine's broker.StateObserver.
func (fs *faults) noteState(tp stream.TopicPartition, state stream.PartitionState) {
	for _, f := range fs.all() {
		if f.firesAt != nil && f.firesAt(tp, state) {
			f.fired.Store(true)
		}
	}
}

// beforeSync is the engine's broker.SyncFault.
func (fs *faults) beforeSync(ctx context.Context, tp stream.TopicPartition) error {
	for _, f := range fs.all() {
		if f.sync == nil || fs.in.Load().halted.Load() {
			continue
		}
		if err := f.sync(ctx, tp); err != nil {
			return err
		}
	}
	return nil
}

// stall waits for the faults that stall the disk.
func (fs *faults) stall() {
	for _, f := range fs.all() {
		if f.stall != nil && !fs.in.Load().halted.Load() {
			f.stall()
		}
	}
}

// lift removes the faults that are still set, and has the engine recover.
func (fs *faults) lift(lifted ...*fault) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	in := fs.in.Load()
	for _, f := range lifted {
		if i := slices.Index(fs.all(), f); i >= 0 {
			fs.publish(slices.Delete(slices.Clone(fs.all()), i, i+1))
			if f.end != nil {
				f.end(in)
			}
			internals.Broker(in.eng).Injection.RepairNow()
		}
	}
}

func (fs *faults) liftAll() { fs.lift(fs.all()...) }
