package owner

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/status"
)

// slowCall is how long a call runs before it counts as stuck.
const slowCall = time.Minute

var errSlowCall = errors.New("its function has not returned for a minute; if it calls Update or Wait, it waits for itself")

// anUpdate stands for the subject of an Update.
type anUpdate struct{}

func (anUpdate) String() string { return "an Update" }

// watchdog reports a call that does not return. It times each hold of term.turn, which ends after a slow call.
type watchdog struct {
	host *host
	stop func() bool // of the current hold
	mu   sync.Mutex
	// subject is the subject of the running call, or nil.
	subject fmt.Stringer
	// replaced is what the status has shown before the report, or nil if there is no report.
	replaced *status.Stuck
}

func (w *watchdog) start() {
	w.stop = w.host.EngineDisk.Span(time.Now()).AfterFunc(slowCall, w.report)
}

func (w *watchdog) report() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.subject == nil || w.replaced != nil {
		return
	}
	name := w.subject.String()
	report := status.Stuck{Name: kafka.Unmarked(name), Record: recordPlaceOf(w.subject), Since: time.Now().Add(-slowCall), Cause: errSlowCall}
	w.host.Logger.Error("processor is stuck", "on", name, "error", report.Cause)
	w.replaced = new(w.host.Monitor.SetStuck(report))
}

func (w *watchdog) enter(subject fmt.Stringer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.subject = subject
}

func (w *watchdog) leave() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.subject = nil
	if w.replaced == nil {
		return
	}
	w.host.Monitor.RestoreStuck(errSlowCall, *w.replaced)
	w.replaced = nil
}
