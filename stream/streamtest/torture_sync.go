package streamtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/runnelmq/runnel/stream"
)

// syncWatch counts the waits of a workload for a sync of records, and gives a run of the kind slowSync its crash.
//
// On a disk, consumers read records and act on them while their sync runs. A simulated sync must take no virtual time, because that
// stands still for good if the waiting caller holds a mutex that another goroutine wants. So the slow sync only waits until all other
// goroutines are blocked. Then it fails, which frees its caller, and the records stay readable for the goroutines that need time.
type syncWatch struct {
	workload *program
	slow     int           // the number of the slow wait, from 1; 0: none
	failed   chan struct{} // closed when that has failed

	mu        sync.Mutex
	counts    syncCounts
	partition stream.TopicPartition // of the slow wait, once that has begun
}

// syncCounts counts waits for a sync.
type syncCounts struct {
	all   int
	setup int // those before the workload has opened a reader
}

// draw returns the number of a wait, if there is any. It prefers those after the setup, which can have most of them and has no reader
// that could see a record early. One draw in four includes the setup, since in another run the reader may open sooner.
func (c syncCounts) draw() int {
	skipped := 0
	if c.setup < c.all && rand.N(4) > 0 {
		skipped = c.setup
	}
	return min(skipped+1+rand.N(c.all-skipped), maxSteps)
}

var errSlowSync = fmt.Errorf("%w: %w", stream.ErrPartitionFailed, errDisk)

// watchSyncs starts to watch the engine of a workload that has not begun.
func watchSyncs(workload *program) *syncWatch {
	w := &syncWatch{workload: workload, failed: make(chan struct{})}
	if r := workload.run; r.crash == slowSync {
		w.slow = int(r.seed % stepModulus)
	}
	workload.instance.Load().faults.add(&fault{sync: w.beforeSync, ownSyncs: w.slow > 0})
	return w
}

// count returns the waits so far.
func (w *syncWatch) count() syncCounts {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.counts
}

// beforeSync is a broker.SyncFault. Other partitions keep working during the slow sync, so output can become durable before its input.
func (w *syncWatch) beforeSync(_ context.Context, tp stream.TopicPartition) error {
	hasRead := w.workload.client.HasRead()
	w.mu.Lock()
	w.counts.all++
	if !hasRead {
		w.counts.setup++
	}
	isSlow := w.counts.all == w.slow
	if isSlow {
		w.partition = tp
	}
	isHeld := tp == w.partition
	w.mu.Unlock()

	if isSlow {
		awaitBlocked()
		w.crash(tp)
		close(w.failed)
	}
	if !isHeld {
		return nil
	}
	<-w.failed
	return errSlowSync
}

// crash fails the disk, unless the workload has ended.
func (w *syncWatch) crash(tp stream.TopicPartition) {
	p := w.workload
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.stopped {
		p.place = fmt.Sprintf("in a slow sync of %v", tp)
		p.lingers.Store(true)
		p.failDisk()
	}
}
