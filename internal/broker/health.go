package broker

import (
	"errors"
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/kafka"
)

// health is a partition's state as it was last reported.
type health struct {
	sync.Mutex
	err error
	// damage is the first damage found since the engine was opened. Recovery from a failure does not clear it.
	damage   error
	reported map[damageSite]bool // damage that has been reported
	retrier  *retrier            // created on first use
}

// setState moves the partition to s if that is worse than its current state. PartitionFailed schedules a reopen.
func (p *Partition) setState(s kafka.PartitionState, err error) {
	if observe, ok := p.b.Injection.stateObserver.Load().(StateObserver); ok {
		observe(p.tp, s)
	}
	p.health.Lock()
	defer p.health.Unlock()
	if s == kafka.PartitionDamaged && p.health.damage == nil {
		p.health.damage = err
	}
	if int32(s) <= p.state.Load() {
		return
	}
	p.reportState(s, err)
	if s == kafka.PartitionFailed {
		if p.health.retrier == nil {
			p.health.retrier = newRetrier(p.b.wheel, p.retryOpen)
		}
		p.health.retrier.request()
	}
}

// damageSite is where damage begins.
type damageSite struct {
	file string
	pos  int64
}

// maxDamageSites bounds the memory used for a badly damaged disk.
const maxDamageSites = 1000

// markDamaged records damage, and reports it if it is new.
func (p *Partition) markDamaged(err error) {
	p.setState(kafka.PartitionDamaged, err)
	var d *kafka.CorruptError
	if !errors.As(err, &d) {
		return
	}
	at := damageSite{d.File, d.Pos}
	p.health.Lock()
	defer p.health.Unlock()
	if p.health.reported[at] || len(p.health.reported) >= maxDamageSites {
		return
	}
	if p.health.reported == nil {
		p.health.reported = map[damageSite]bool{}
	}
	p.health.reported[at] = true
	p.b.o.Logger.Error("data is damaged", "partition", p.tp, "error", err)
	if p.b.o.Events.Corrupt != nil {
		p.b.o.Events.Corrupt(d)
	}
}

// clearDamage forgets the known damage. Any that remains will be found again.
func (p *Partition) clearDamage() {
	p.health.Lock()
	p.health.damage, p.health.reported = nil, nil
	p.health.Unlock()
	p.clearState(kafka.PartitionDamaged)
}

// clearState takes the partition out of the state from, if it is in that state. The new state is PartitionDamaged if damage is known,
// and otherwise PartitionOK.
func (p *Partition) clearState(from kafka.PartitionState) {
	p.health.Lock()
	defer p.health.Unlock()
	switch {
	case p.state.Load() != int32(from):
	case p.health.damage != nil:
		p.reportState(kafka.PartitionDamaged, p.health.damage)
	default:
		p.reportState(kafka.PartitionOK, nil)
	}
}

// reportState stores the state, logs it and calls the callback. p.health is held.
func (p *Partition) reportState(s kafka.PartitionState, err error) {
	p.state.Store(int32(s))
	p.health.err = err
	lg := p.b.o.Logger
	if s == kafka.PartitionOK {
		lg.Info("partition recovered", "partition", p.tp)
	} else {
		lg.Error("partition state changed", "partition", p.tp, "state", s, "error", err)
	}
	if p.b.o.Events.PartitionState != nil {
		p.b.o.Events.PartitionState(p.tp, s, err)
	}
}

// Health returns the partition's last known state and the error that caused it.
func (p *Partition) Health() (kafka.PartitionState, error) {
	if p.state.Load() == int32(kafka.PartitionDiskFull) && p.b.hasSpace(p.refusedBytes.Load()) {
		p.clearState(kafka.PartitionDiskFull)
	}
	p.health.Lock()
	defer p.health.Unlock()
	if state := kafka.PartitionState(p.state.Load()); state != kafka.PartitionOK {
		return state, p.health.err
	}
	return p.b.DiskHealth()
}

// DiskHealth returns the state of a partition that has no trouble of its own.
func (b *Broker) DiskHealth() (kafka.PartitionState, error) {
	if b.disk.IsStalled() {
		return kafka.PartitionStalled, b.disk.Err()
	}
	return kafka.PartitionOK, nil
}

// Disk returns the watch of the engine's disk.
func (b *Broker) Disk() *diskwatch.Watch { return b.disk }

// MetaFailure returns why the metadata store is offline, which matches kafka.ErrMetaFailed, or nil if it works.
func (b *Broker) MetaFailure() error { return b.meta.Err() }

// hasSpace reports whether writing n bytes would leave the reserve free.
func (b *Broker) hasSpace(n int64) bool {
	free, _, err := b.o.FS.Free(b.o.Dir)
	return err == nil && free-n >= b.reserve()
}

// retryOpen reopens a failed partition, or opens one whose first open failed.
func (p *Partition) retryOpen() error {
	if err := p.b.beginCall(); err != nil {
		return nil // the next Open recovers
	}
	defer p.b.endCall()
	err := p.reopen()
	if p.handle.Load() == nil && !p.t.Deleted() {
		_, err = p.ensureOpen()
	}
	if _, ok := errors.AsType[*kafka.CorruptError](err); ok {
		return nil // retrying does not fix damage
	}
	return err
}

// reopen recovers a failed partition under a new LogHandle. Durable records survive, and possibly a prefix of the rest.
// The leader epoch rises, so that readers can detect the truncation.
//
// The failed log stays readable up to its durable end until the new one is open, however often opening fails. The
// exception is a log that needs a reread: its readers must leave it first.
func (p *Partition) reopen() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.handle.Load()
	if old == nil || p.mu.closed || p.t.Deleted() || old.l.Err() == nil {
		return nil
	}
	if p.mu.offline > 0 {
		return old.l.Err()
	}
	if err := p.b.raiseEpoch(); err != nil {
		return err
	}
	old.l.Quiesce()
	if err := old.l.WriteBack(); err != nil {
		return fmt.Errorf("%s: %w: write back the journal: %v", p.tp, kafka.ErrPartitionFailed, err)
	}
	if old.l.NeedsReread() {
		old.l.Abandon()
		if !old.l.Unreferenced() {
			return fmt.Errorf("%s: %w: it is still being read", p.tp, kafka.ErrPartitionFailed)
		}
	}
	f, err := p.open(old)
	if _, ok := errors.AsType[*kafka.CorruptError](err); ok {
		p.mu.err = err
		p.markDamaged(err)
	} else if err != nil {
		return err
	} else if err := errors.Join(f.l.ProbeSync(), p.noteShorterLog(old, f)); err != nil {
		f.l.Abandon()
		return err
	}
	old.l.Abandon() // only now: it has served reads so far
	if f != nil {
		f.l.InheritAges(old.l)
		p.installLog(f)
	} else {
		p.handle.Store(nil)
	}
	p.clearState(kafka.PartitionFailed)
	if f != nil && f.l.Err() != nil { // it failed again while the state was still PartitionFailed
		p.setState(kafka.PartitionFailed, f.l.Err())
	}
	p.watchers.wake()
	return err
}

// raiseEpoch starts a new incarnation while the engine runs. Other partitions keep the epoch that they were opened
// with: an epoch only has to rise within a partition.
func (b *Broker) raiseEpoch() error {
	b.epochMu.Lock() // several partitions may fail at once
	defer b.epochMu.Unlock()
	epoch, err := b.meta.RaiseIncarnation()
	if err == nil {
		b.epoch.Store(epoch)
	}
	return err
}
