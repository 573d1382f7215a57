package elected

import (
	"context"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// A record is a duplicate if Kafka has stored it while the job with its id was open, however late the keeper copies it. So before such
// a job ends, the mirror learns how far the logs reach, and which transactions are open there. In doubt a record runs.
const (
	// maxArrivalLook is how long the end of a job waits for that.
	maxArrivalLook = time.Second
	// arrivalPause follows a look that has failed, so that a partition without a leader does not slow down all others.
	arrivalPause = 10 * time.Second
	// heldBackPause is the least time between two looks that no end of a job waits for.
	heldBackPause = 100 * time.Millisecond
)

// arrivalLook lets callers share a look that has begun after their calls.
type arrivalLook struct {
	looking  chans.Mutex
	began    time.Time // the last look
	failedAt time.Time

	isHeldBack chan struct{} // signals that new records wait behind an open transaction
}

// NoteArrivals implements keeper.Feed.
func (f *feed) NoteArrivals(ctx context.Context) {
	called := time.Now()
	l := &f.arrivals
	if l.looking.LockWithin(ctx) != nil {
		return
	}
	defer l.looking.Unlock()
	if l.began.After(called) || time.Since(l.failedAt) < arrivalPause {
		return
	}

	l.began = time.Now()
	look, cancel := context.WithTimeout(f.term.ctx, maxArrivalLook)
	defer cancel()
	if err := f.lookAtArrivals(look); err != nil {
		l.failedAt = time.Now()
	}
}

// lookAtArrivals tells each partition of the mirror what has arrived.
func (f *feed) lookAtArrivals(ctx context.Context) error {
	cluster := f.term.Cluster
	partitions := f.term.mirror.All()
	tps := make([]stream.TopicPartition, len(partitions))
	for i, p := range partitions {
		tps[i] = p.TopicPartition
	}
	var logEnds stream.Offsets
	var asking sync.WaitGroup
	asking.Go(func() { logEnds, _ = cluster.Ends(ctx, stream.ReadUncommitted, tps...) }) // the stable ends are still of use
	stableEnds, err := cluster.Ends(ctx, stream.ReadCommitted, tps...)
	asking.Wait()

	var heldBack []stream.TopicPartition
	for _, p := range partitions {
		p.NoteArrived(stableEnds[p.TopicPartition].Offset, nil)
		if !p.HasArrived(logEnds[p.TopicPartition].Offset) {
			heldBack = append(heldBack, p.TopicPartition)
		}
	}
	if len(heldBack) > 0 && err == nil {
		f.noteHeldBack(ctx, heldBack, logEnds)
	}
	return err
}

// noteHeldBack tells the mirror of the records between the last stable offsets and the log ends. It asks for the open transactions only
// now, so that each one with a record below those ends is either listed or over.
func (f *feed) noteHeldBack(ctx context.Context, tps []stream.TopicPartition, logEnds stream.Offsets) {
	producers, err := f.term.Cluster.Admin().Producers(ctx, tps...)
	if err != nil {
		return // any of these records may be uncommitted
	}
	open := map[stream.TopicPartition][]jobtable.OpenTxn{}
	for _, p := range producers {
		if p.TxnStart >= 0 {
			open[p.TopicPartition] = append(open[p.TopicPartition], jobtable.OpenTxn{ProducerID: p.ProducerID, First: p.TxnStart})
		}
	}
	for _, tp := range tps {
		if p := f.term.mirror.Partition(tp); p != nil {
			p.NoteArrived(logEnds[tp].Offset, open[tp])
		}
	}
}

// dateHeldBack notes the arrival of the records that an open transaction keeps from being copied, until the term ends. A transaction may
// outlast the DedupWindow in which they have come, or a job that ends by its deadline or its lease.
func (f *feed) dateHeldBack() {
	ctx := f.term.ctx
	for chans.Await(ctx, f.arrivals.isHeldBack) == nil {
		f.NoteArrivals(ctx)
		chans.Sleep(ctx, heldBackPause)
	}
}
