package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Release sends the last increment, which lets a standby take over at once. The engine must have stopped all work. Release
// calls closeLogs after it has read the logs, unless it fails before. The changes of metadata that closeLogs makes are
// part of the increment. Release gives up after timeout, unless that is 0.
func (w *Writer) Release(timeout time.Duration, closeLogs func() error) error {
	defer w.noteEnd()
	defer w.Abandon()
	if timeout > 0 {
		late := fmt.Errorf("%w: Options.CloseTimeout has passed", kafka.ErrTimeout)
		timer := time.AfterFunc(timeout, func() { w.cancel(late) })
		defer timer.Stop()
	}
	if w.canSendLater() {
		w.heartbeats.Go(w.giveUpInAnOutage)
	}
	w.maintenance.finishOverdue(timeout / 2)
	w.stopWork()
	w.workers.Wait()

	err := context.Cause(w.ctx)
	if err == nil && !w.isClaimed() {
		err = w.reconnect(w.ctx, time.Second)
	}
	if err == nil {
		_, err = w.capture(closeLogs)
	}
	if err == nil && w.maintenance.audit.isPending() {
		if damage := w.health.get(copyFault); damage != nil {
			return fmt.Errorf("the remote copy cannot be restored until this directory is opened with it again: %w", damage)
		}
	}
	if err == nil {
		return nil
	}
	if ended := context.Cause(w.ctx); ended != nil {
		err = errors.Join(ended, w.health.storeErr())
	}
	return fmt.Errorf("the remote copy may lack the last changes: %w", err)
}

// canSendLater reports whether the next writer is likely to have this directory, and so can send what the copy lacks. A run that
// has begun with a download may have no persistent disk.
func (w *Writer) canSendLater() bool {
	if !w.isClaimed() {
		return true
	}
	isRestored := !w.local.hasData() && w.previous.Version != meta.Version{}
	return !w.o.Sync && !w.o.Rewinds && !isRestored && !w.HasStandby() && !chans.IsClosed(w.asked)
}

const (
	// lastTry is how long Release tries in any case, and shortOutage how long an outage may last before it gives up.
	lastTry     = 3 * time.Second
	shortOutage = 5 * time.Second
)

var errLeftForLater = fmt.Errorf("%w: the store is down, and the next start with this directory sends them", kafka.ErrTimeout)

func (w *Writer) giveUpInAnOutage() {
	for pause := lastTry; chans.Sleep(w.ctx, pause); pause = time.Second {
		if w.health.duration(storeFault) >= shortOutage {
			w.cancel(errLeftForLater)
		}
	}
}

// noteEnd records in the lineage how the directory may open while the object store is down: not at all if the writer has a
// successor, and at once if the writer has left the copy unreleased for its own next start.
func (w *Writer) noteEnd() {
	switch {
	case w.IsReplaced():
		w.noteInLineage("that another instance has taken over", func(l *meta.Lineage) { l.Replaced = true })
	case errors.Is(context.Cause(w.ctx), errLeftForLater):
		w.noteInLineage("that it has not released the copy", func(l *meta.Lineage) { l.Alone = true })
	}
}
