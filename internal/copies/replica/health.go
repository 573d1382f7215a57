package replica

import (
	"cmp"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// fault is a part of a writer that can fail by itself.
type fault int

const (
	storeFault   fault = iota // increments cannot be created
	uploadFault               // the data objects of a capture cannot be created
	captureFault              // the engine cannot be read
	stallFault                // a capture waits for the disk
	copyFault                 // objects that a restore needs are missing or damaged
	baseFault                 // an audit, a base, or the collection after it, has failed
	faults
)

var faultMessages = [faults]struct{ begins, ends string }{
	storeFault:   {"cannot write to the object store; will retry", "the object store works again"},
	uploadFault:  {"cannot upload to the object store; will retry", "an upload to the object store has succeeded again"},
	copyFault:    {"the remote copy cannot be restored; sending what it lacks again", "the remote copy is repaired"},
	captureFault: {"cannot read the engine's changes for the remote copy; will retry", "the engine's changes can be read again"},
	stallFault:   {"the remote copy waits for the disk", "the disk answers again"},
	baseFault:    {"cannot check, pack or delete old objects of the remote copy; will retry", "old objects of the remote copy can be checked, packed and deleted again"},
}

// health is how well a writer keeps up. It logs changes.
type health struct {
	logger *slog.Logger
	mu     struct {
		sync.Mutex
		errs    [faults]error
		since   [faults]time.Time // when each has begun
		current time.Time         // the last instant whose state the copy is known to have
	}
}

// set notes the last result of a part.
func (h *health) set(f fault, err error) {
	h.mu.Lock()
	before := h.mu.errs[f]
	h.mu.errs[f] = err
	if before == nil {
		h.mu.since[f] = time.Now()
	}
	h.mu.Unlock()
	switch {
	case before == nil && err != nil:
		h.logger.Error(faultMessages[f].begins, "error", err)
	case before != nil && err == nil:
		h.logger.Info(faultMessages[f].ends)
	}
}

func (h *health) get(f fault) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.errs[f]
}

// duration returns for how long a part has failed, or 0.
func (h *health) duration(f fault) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.errs[f] == nil {
		return 0
	}
	return time.Since(h.mu.since[f])
}

// storeErr returns why the object store does not take requests, or nil.
func (h *health) storeErr() error { return cmp.Or(h.get(storeFault), h.get(uploadFault)) }

// isWorking reports whether the writer can do its work, which includes repairing the copy.
func (h *health) isWorking() bool {
	return h.storeErr() == nil && h.canCapture() && h.get(baseFault) == nil
}

// stallTimeout is the time after which a step that only uses the disk is taken to hang.
const stallTimeout = 30 * time.Second

// watchDisk reports a stall from stallTimeout on, until the step calls done.
func (h *health) watchDisk() (done func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(stallTimeout, func() {
		defer close(reported)
		h.set(stallFault, fmt.Errorf("%w: the disk has not answered for %v", kafka.ErrStorage, stallTimeout))
	})
	return func() {
		if !timer.Stop() {
			<-reported
			h.set(stallFault, nil)
		}
	}
}

// canCapture reports whether the engine works well enough for the copy to advance.
func (h *health) canCapture() bool { return h.get(captureFault) == nil && h.get(stallFault) == nil }

func (h *health) setCurrent(t time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.current = t
}

// Metrics describes the state and the traffic of the remote copy. Users see it as stream.RemoteMetrics.
type Metrics struct {
	Lag                           time.Duration
	Err                           error
	Errors                        int64
	Creates, Gets, Lists, Deletes int64
	SentBytes, ReceivedBytes      int64
	Damaged                       int64
	Standbys, SilentStandbys      int
}

// Metrics returns the counters since Acquire.
func (w *Writer) Metrics() Metrics {
	c := w.client
	m := Metrics{
		Errors:  c.failures.Load(),
		Creates: c.creates.Load(), Gets: c.gets.Load(), Lists: c.lists.Load(), Deletes: c.deletes.Load(),
		SentBytes: c.sent.Load(), ReceivedBytes: c.received.Load(),
		Damaged: w.maintenance.audit.found.Load(),
	}
	for _, s := range w.Standbys() {
		if s.IsSilent {
			m.SilentStandbys++
		} else {
			m.Standbys++
		}
	}
	m.Err = cmp.Or(w.Fault(), w.KeyErr())
	w.health.mu.Lock()
	defer w.health.mu.Unlock()
	m.Lag = time.Since(w.health.mu.current)
	return m
}

// Fault returns why the copy does not advance, or nil. A refused KMS key does not hold it up; see KeyErr.
func (w *Writer) Fault() error {
	w.health.mu.Lock()
	defer w.health.mu.Unlock()
	return cmp.Or(w.health.mu.errs[:]...)
}
