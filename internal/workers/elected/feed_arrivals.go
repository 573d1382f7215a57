package elected

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/workers/mirror"
	"github.com/runnelmq/runnel/stream"
)

// A record is a duplicate if Kafka has stored it while the job with its id was open, however late the keeper copies it. So before
// a job with an id ends, the keeper makes a look: it asks Kafka how far the logs reach and which transactions are open, and tells
// the mirror. In doubt, a record runs as a job.
const (
	// maxArrivalLook is how long the end of a job waits for a look.
	maxArrivalLook = time.Second
	// arrivalPause is how long no look is made after one has failed, so that a partition without a leader does not slow down all others.
	arrivalPause = 10 * time.Second
	// heldBackPause is the least time between two looks of dateHeldBack, which no job waits for.
	heldBackPause = 100 * time.Millisecond
)

// arrivalLook lets callers share a look that has begun after their calls.
type arrivalLook struct {
	looking  chans.Mutex
	began    time.Time // the last look
	failedAt time.Time
	// txnsFailedAt is when the cluster last failed to list the open transactions; zero if it has listed them since. Such a
	// failure pauses only the request for transactions, because the last stable offsets are useful without it.
	txnsFailedAt time.Time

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

// lookAtArrivals tells each partition of the mirror what has arrived. It asks for the log ends first and for the last stable
// offsets second. A last stable offset below the log end is then due to an open transaction, and not to a record that came in
// between.
func (f *feed) lookAtArrivals(ctx context.Context) error {
	cluster := f.term.Cluster
	partitions := f.term.mirror.All()
	logEnds, err := cluster.Ends(ctx, stream.ReadUncommitted, namesOf(partitions)...)
	hasArrived := func(p *mirror.Partition) bool { return p.HasArrived(logEnds[p.TopicPartition].Offset) }
	behind := slices.DeleteFunc(slices.Clone(partitions), hasArrived)
	if len(behind) == 0 || err != nil {
		return err
	}

	stableEnds, err := cluster.Ends(ctx, stream.ReadCommitted, namesOf(behind)...)
	if err != nil {
		return err
	}
	for _, p := range behind {
		p.NoteArrived(stableEnds[p.TopicPartition].Offset, nil)
	}
	if heldBack := slices.DeleteFunc(behind, hasArrived); len(heldBack) > 0 {
		f.noteHeldBack(ctx, heldBack, logEnds)
	}
	return nil
}

func namesOf(partitions []*mirror.Partition) []stream.TopicPartition {
	tps := make([]stream.TopicPartition, len(partitions))
	for i, p := range partitions {
		tps[i] = p.TopicPartition
	}
	return tps
}

// noteHeldBack tells the mirror of the records between the last stable offsets and the log ends. It asks for the open transactions only
// now, so that each one with a record below those ends is either listed or over. Without an answer, any of them may be uncommitted.
func (f *feed) noteHeldBack(ctx context.Context, partitions []*mirror.Partition, logEnds stream.Offsets) {
	t := f.term
	l := &f.arrivals
	if time.Since(l.txnsFailedAt) < arrivalPause {
		return
	}
	producers, err := t.Cluster.Admin().Producers(ctx, namesOf(partitions)...)
	if err != nil {
		if l.txnsFailedAt.IsZero() && t.ctx.Err() == nil {
			t.Logger.Warn("cannot look up the open transactions, so a repeated id behind one may run again; will retry",
				"queue", t.queue, "error", err)
		}
		l.txnsFailedAt = time.Now()
		return
	}
	l.txnsFailedAt = time.Time{}

	open := map[stream.TopicPartition][]jobtable.OpenTxn{}
	for _, p := range producers {
		if p.TxnStart >= 0 {
			open[p.TopicPartition] = append(open[p.TopicPartition], jobtable.OpenTxn{ProducerID: p.ProducerID, First: p.TxnStart})
		}
	}
	for _, p := range partitions {
		p.NoteArrived(logEnds[p.TopicPartition].Offset, open[p.TopicPartition])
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
