package elected

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
)

// A record is a duplicate if Kafka has stored it while the job with its id was open, however late the keeper copies it. So before such
// a job ends, the mirror learns how far the logs reach. Behind an open transaction it cannot tell which records are committed, and in
// doubt a record runs.
const (
	// maxArrivalLook is how long the end of a job waits for that.
	maxArrivalLook = time.Second
	// arrivalPause follows a look that has failed, so that a partition without a leader does not slow down all others.
	arrivalPause = 10 * time.Second
)

// arrivalLook lets callers share a look that has begun after their calls.
type arrivalLook struct {
	looking  chans.Mutex
	began    time.Time // the last look
	failedAt time.Time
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
	partitions := f.term.mirror.All()
	tps := make([]stream.TopicPartition, len(partitions))
	for i, p := range partitions {
		tps[i] = p.TopicPartition
	}
	look, cancel := context.WithTimeout(f.term.ctx, maxArrivalLook)
	defer cancel()
	ends, err := f.term.Cluster.Ends(look, stream.ReadCommitted, tps...)
	if err != nil {
		l.failedAt = time.Now()
	}
	for _, p := range partitions {
		p.NoteArrived(ends[p.TopicPartition].Offset)
	}
}
