package broker

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/witness"
)

// Injection lets faults be injected into a running engine: crashes, rebalances, failed commits and slow records. So
// package streamtest needs no public names in stream. Its fields are set before the engine has clients. Apart from
// VirtualTime, only calls of clients read them.
type Injection struct {
	Clients  Clients // always set
	Faults   Faults  // nil until a fault is injected
	Injector any     // the state of the code that injects faults; nil in an ordinary engine
	// Witness learns what Kafka clients do. It is nil in an ordinary engine.
	Witness *witness.Witness

	Steps client.StepProbe // nil unless the steps of workflows are disturbed
	// BeforeGroupStep, if set, is called after a poll has chosen its next step in its group, and before it takes that step. No lock is
	// held.
	BeforeGroupStep func()

	// VirtualTime says that the engine runs in a testing/synctest bubble. It then sets no timers only to watch the wall
	// clock, and skips the cleaner's idle ticks. That changes no result, only the real time that a long sleep takes.
	VirtualTime atomic.Bool

	jobObservers  atomic.Pointer[[]any]
	syncFault     atomic.Pointer[SyncFault]
	stateObserver atomic.Value // of a StateObserver; one more generic type here would slow the builds of users

	b                *Broker
	journalSuspended bool // see Injection.SuspendJournal, whose calls are not concurrent
}

// ObserveJobs registers an observer of all later calls of stream.Delivery's Finish and Save. Package stream defines the methods that
// the observer must have. ObserveJobs may be called at any time.
func (in *Injection) ObserveJobs(observer any) {
	for {
		old := in.jobObservers.Load()
		all := []any{observer}
		if old != nil {
			all = append(all, *old...)
		}
		if in.jobObservers.CompareAndSwap(old, &all) {
			return
		}
	}
}

// JobObservers returns the observers of ObserveJobs.
func (in *Injection) JobObservers() []any {
	if all := in.jobObservers.Load(); all != nil {
		return *all
	}
	return nil
}

// SyncFault injects a delay or an error into the wait for a sync. It is called when a goroutine is about to wait for records in tp that
// are readable but not yet durable. It may block. An error ends the wait without a sync.
type SyncFault func(ctx context.Context, tp kafka.TopicPartition) error

// SetSyncFault installs fault for all later waits for a sync. It may be called at any time.
func (in *Injection) SetSyncFault(fault SyncFault) { in.syncFault.Store(&fault) }

// injectSyncFault calls the SyncFault, if there is one and the records below upto are not durable.
func (f *LogHandle) injectSyncFault(ctx context.Context, upto int64) error {
	if fault := f.p.b.Injection.syncFault.Load(); fault != nil && f.DurableEnd() < upto {
		return (*fault)(ctx, f.p.tp)
	}
	return nil
}

// StateObserver learns of each trouble that a partition meets, even if the partition is in that state or a worse one already. It must not
// block.
type StateObserver func(tp kafka.TopicPartition, state kafka.PartitionState)

// ObserveStates installs the observer. It may be called at any time.
func (in *Injection) ObserveStates(observer StateObserver) { in.stateObserver.Store(observer) }

// Clients is the client half of an engine.
type Clients interface {
	// Kill closes all clients and the broker. It neither flushes nor commits, and waits for no code of the program.
	// The disk must already refuse all changes.
	Kill()
	// Rebalance has each member give up its partitions and rejoin at its next poll. It returns their number.
	Rebalance(group string) int
	// Evict removes these members, or all if ids is empty, as a poll timeout does. It returns their number.
	Evict(group string, ids []string) int
	// Groups returns the groups of the open consumers, sorted.
	Groups() []string
	// Topics returns the topics that the group's open consumers subscribe to, with duplicates.
	Topics(group string) []string
	// ResetsToStart reports whether the group has open consumers, and none starts at the log end.
	ResetsToStart(group string) bool
	// ResumeDamaged resumes the consumers that damage in tp has paused.
	ResumeDamaged(tp kafka.TopicPartition)
}

// Faults injects the faults that a simulated disk cannot aim at one call. It also injects delays, because a slow write to the disk
// would hold Log.mu, which stops virtual time.
type Faults interface {
	// Commit is called before a commit of a transaction, or of offsets if txnID is empty. It returns whether the
	// commit runs, and the error to report unless the commit has one of its own.
	Commit(txnID string) (run bool, err error)
	// MayDelay reports whether Delay needs to see the topic's records.
	MayDelay(topic string) bool
	// Delay is called once for each batch before its append. If it returns true, the batch waits until another
	// goroutine calls resume.
	Delay(topic string, records int, resume func()) bool
	// Expire lets a call time out after it has taken effect, just before it waits for the effect to be durable. It returns ctx, or a
	// context whose deadline has passed. The caller calls end when its outcome is decided, and must hold no lock then.
	Expire(ctx context.Context) (_ context.Context, end func())
	// TimesOut reports whether a wait for a sync should end as if its time limit had passed. It is called before the wait.
	TimesOut(limit time.Duration) bool
}

// Expire calls Faults.Expire. Without Faults it returns ctx.
func (in *Injection) Expire(ctx context.Context) (_ context.Context, end func()) {
	if in.Faults == nil {
		return ctx, func() {}
	}
	return in.Faults.Expire(ctx)
}

// TimesOut calls Faults.TimesOut. Without Faults it reports false.
func (in *Injection) TimesOut(limit time.Duration) bool {
	return in.Faults != nil && in.Faults.TimesOut(limit)
}

// commit runs fn, as far as the faults allow.
func (in *Injection) commit(txnID string, fn func() error) error {
	if in.Faults == nil {
		return fn()
	}
	run, err := in.Faults.Commit(txnID)
	if run {
		return cmp.Or(fn(), err)
	}
	return err
}

// HasCustomClock reports whether Options.WallClock is set.
func (in *Injection) HasCustomClock() bool { return in.b.clock.wall != nil }

// clockIsSteady reports whether the wall clock is known to keep in step with the timers.
func (in *Injection) clockIsSteady() bool { return in.VirtualTime.Load() && !in.HasCustomClock() }

// RepairNow makes one attempt to reopen a failed store and failed partitions, without waiting for their backoff.
func (in *Injection) RepairNow() {
	if in.b.o.ReadOnly {
		return
	}
	_ = in.b.repair.retrier.attempt() // after an error the retriers keep trying
	for _, t := range in.b.Catalog.sortedTopics() {
		for _, p := range t.loadedPartitions() {
			if p.state.Load() == int32(kafka.PartitionFailed) {
				_ = p.retryOpen()
			}
		}
	}
}

// Store returns the metadata store, for tests that act on it as the engine would.
func (in *Injection) Store() *meta.Store { return in.b.meta }

// FailStore stops the metadata store as a failed write does. It may be called inside a storage operation.
func (in *Injection) FailStore(cause error) { in.b.meta.Fail(cause) }

// TakeOffline fails the partition as a failed write does, and keeps it from being reopened until release is called.
func (p *Partition) TakeOffline(cause error) (release func(), err error) {
	if _, err := p.Log(); err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.offline++
	if f := p.handle.Load(); f != nil {
		f.l.Fail(cause)
	}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.offline--
	}, nil
}

// Checkpoint durably moves the recovery point to the log end, so that recovery does not mistake damage for a torn tail.
func (p *Partition) Checkpoint() error {
	if err := p.b.beginWriteCall(); err != nil {
		return err
	}
	defer p.b.endCall()
	f, err := p.ensureOpen()
	if err != nil {
		return err
	}
	if err := f.l.Flush(context.Background()); err != nil {
		return err
	}
	return p.b.meta.Sync()
}

// ForgetChecks makes readers verify every batch of the log again, if the log is open. Queues drop the batches that they have read
// ahead.
func (p *Partition) ForgetChecks() {
	if f := p.handle.Load(); f != nil {
		f.l.ForgetChecks()
	}
	p.b.Queues().DropBatches(p.tp)
}

// ResumeAfterDamage tells the partition and its readers that damaged bytes are whole again.
func (p *Partition) ResumeAfterDamage() {
	p.clearDamage()
	p.b.Injection.Clients.ResumeDamaged(p.tp)
}

// AwaitCommits waits until the offsets that are visible now are durable, and their transactions have their markers.
func (in *Injection) AwaitCommits(ctx context.Context) error {
	if in.b.o.ReadOnly {
		return nil
	}
	if err := in.b.beginCall(); err != nil {
		return err
	}
	defer in.b.endCall()
	return cmp.Or(in.b.Transactions.coordinator.AwaitCalls(ctx), in.b.meta.Sync())
}
