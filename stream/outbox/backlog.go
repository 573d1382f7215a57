package outbox

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// countPauseFactor keeps the counting of a large backlog to a fiftieth of the relay's time.
const countPauseFactor = 50

// backlog tells how long rows have been pending. The table does not say when a row was added, so it remembers when it saw which ids.
type backlog struct {
	firstCounts []firstCount // by rising id and time
	countAt     time.Time    // when to count again
}

// firstCount records when a count of the pending rows first saw ids up to highestID.
type firstCount struct {
	highestID int64
	at        time.Time
}

func (b *backlog) countSoon() { b.countAt = time.Time{} }

// observe returns for how long the pending row with the lowest id has been seen.
func (b *backlog) observe(now time.Time, rows pendingRows) time.Duration {
	if rows.count == 0 {
		b.firstCounts = nil
		return 0
	}
	// Ids fall after a restore, and when the newest rows are deleted or have failed.
	for n := len(b.firstCounts); n > 1 && b.firstCounts[n-2].highestID >= rows.highestID; n-- {
		b.firstCounts = b.firstCounts[:n-1]
	}
	if n := len(b.firstCounts); n > 0 && b.firstCounts[n-1].highestID >= rows.highestID {
		b.firstCounts[n-1].highestID = rows.highestID
	} else {
		b.firstCounts = append(b.firstCounts, firstCount{rows.highestID, now})
	}
	for b.firstCounts[0].highestID < rows.lowestID {
		b.firstCounts = b.firstCounts[1:]
	}
	return now.Sub(b.firstCounts[0].at)
}

// countRows brings the figures of the table up to date, if that is due.
func (r *relay) countRows(ctx context.Context) error {
	now := time.Now()
	if now.Before(r.backlog.countAt) {
		return nil
	}
	defer func() {
		r.backlog.countAt = now.Add(min(max(countPauseFactor*time.Since(now), beatInterval), time.Minute))
	}()
	pending, err := r.tables.countPending(ctx)
	if err != nil {
		return fmt.Errorf("count the pending rows: %w", err)
	}
	failed, example, err := r.tables.countFailed(ctx)
	if err != nil {
		return fmt.Errorf("count the failed rows: %w", err)
	}

	r.status.At = now
	r.status.Pending = pending.count
	r.status.Oldest = r.backlog.observe(now, pending)
	r.status.Failed = failed
	r.status.Failure = ""
	if failed > 0 {
		r.status.Failure = fmt.Sprintf("row %d for topic %s: %s", example.id, kafka.Printable(example.topic), example.reason)
	}
	return nil
}

// noteProgress clears the backoff and the last error, and reports fresh figures. Call it when a round, or a standby's check of the lease,
// has ended without an error.
func (r *relay) noteProgress(ctx context.Context) error {
	if err := r.countRows(ctx); err != nil {
		return err
	}
	r.backoff = 0
	r.status.Err = nil
	r.report()
	return nil
}

// report hands the figures to the client's metrics.
func (r *relay) report() {
	r.reports.Set(r.config.Name, r.membership.self.relay, r.status.Leader, r.status, r.tables.findUnsent)
}
