package replica

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/tick"
)

const (
	// A base is due when the increments since the last base weigh at least as much as both that base and minBaseWeight.
	minBaseWeight = 64 << 20
	// purgeInterval is the time between two purges: bases that name no object with deleted bytes. It leaves an hour for
	// the work, so that those bytes are gone after Keep and a day.
	purgeInterval = 23 * time.Hour
	// maintenanceInterval is the longest time between two looks for work, and the pause after a failure.
	maintenanceInterval = time.Minute
)

// maintenance audits a writer's copy, builds its bases, and collects what the copy's past no longer needs.
type maintenance struct {
	w            *Writer
	audit        audit
	collectAt    time.Time   // when the next collection is due
	hasCollected atomic.Bool // in this run
	// collectedUpTo is a number up to which this run has left no increment to collect. In a bucket with versions, each deleted name
	// stays for a while, and slows a listing that passes it.
	collectedUpTo int64
	stepped       chan struct{} // signals the end of a step

	// unhurried ends when Close waits for a base, whose capture then must not sit out its interval.
	unhurried context.Context
	hurry     context.CancelFunc
}

func newMaintenance(w *Writer) *maintenance {
	m := &maintenance{w: w, stepped: make(chan struct{}, 1)}
	m.audit.w = w
	m.audit.dueAt = time.Now().Add(w.o.Lease)
	m.audit.lost = map[objectID]bool{}
	m.unhurried, m.hurry = context.WithCancel(w.working)
	return m
}

func (m *maintenance) run() {
	w := m.w
	const firstCapture Barrier = 1
	if w.awaitSent(w.working, firstCapture) != nil {
		return
	}
	ticker := tick.Every(maintenanceInterval)
	defer ticker.Stop()
	for {
		// A request can give up just after the outage has ended, with an error from before.
		wasDown := w.health.get(storeFault) != nil
		err := m.step()
		if w.working.Err() != nil {
			return
		}
		if (isOutage(err) || isRefusal(err)) && (wasDown || w.health.get(storeFault) != nil) {
			err = nil // the outage is known, and the increment that ends it starts the next step
		}
		w.health.set(baseFault, err)
		chans.Signal(m.stepped)
		if err != nil {
			chans.Sleep(w.working, maintenanceInterval)
		}
		select {
		case <-w.appended:
		case <-ticker.C:
		case <-w.working.Done():
			return
		}
	}
}

// step does what is due. No part depends on the success of another.
func (m *maintenance) step() error {
	auditErr := m.audit.step()
	var collectErr error
	if !time.Now().Before(m.collectAt) && !m.audit.needsBase.Load() { // its pointer would lead to a base that is lost
		collectErr = m.collect()
	}
	if !m.baseIsDue(1) {
		return errors.Join(auditErr, collectErr)
	}
	switch err := m.w.buildBase(m.purgeIsDue(), m.audit.lost); {
	case errors.Is(err, errBaseOutdated):
		return errors.Join(auditErr, collectErr) // the increment that has outdated it starts the next step
	case err != nil:
		m.collectAt = time.Time{} // it adds the pointer, if only that is missing
		return errors.Join(auditErr, collectErr, err)
	}
	return errors.Join(auditErr, m.audit.noteBase(), m.collect())
}

func (m *maintenance) collect() error {
	m.collectAt = time.Time{}
	pause, err := m.w.collect(m.w.working)
	if err != nil {
		return err
	}
	m.collectAt = time.Now().Add(pause)
	m.hasCollected.Store(true)
	chans.Signal(m.stepped)
	return nil
}

// baseIsDue reports whether a new base should be built. factor multiplies the weight of increments at which a base is due.
func (m *maintenance) baseIsDue(factor int64) bool {
	if m.purgeIsDue() || m.audit.needsBase.Load() {
		return true
	}
	c := &m.w.state
	c.Lock()
	defer c.Unlock()
	return c.steppedBack || c.weight >= factor*max(c.baseWeight, minBaseWeight)
}

func (m *maintenance) purgeIsDue() bool {
	now := m.w.o.Now()
	c := &m.w.state
	c.Lock()
	defer c.Unlock()
	return now-c.manifest.Purged >= purgeInterval.Milliseconds() || isStepBack(c.manifest.Purged, now)
}

// finishOverdue waits for the maintenance that earlier runs have left undone, which a program that only runs briefly would
// otherwise never finish. It gives up after timeout, and does not keep a successor waiting.
func (m *maintenance) finishOverdue(timeout time.Duration) {
	w := m.w
	if !w.isClaimed() {
		return
	}
	ctx, cancel := context.WithTimeout(w.working, timeout)
	defer cancel()
	if w.health.isWorking() && !chans.IsClosed(w.asked) {
		_, _ = w.checkBase(ctx) // the last capture reports an object store that fails
	}
	for w.health.isWorking() && (!m.hasCollected.Load() || m.audit.isPending() || m.baseIsDue(2)) {
		m.hurry()
		chans.Signal(w.appended)
		select {
		case <-m.stepped:
		case <-w.asked:
			return
		case <-ctx.Done():
			return
		}
	}
}
