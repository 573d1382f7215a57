package follower

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// errStale means that the cache does not lead to the state in the log.
var errStale = errors.New("the cache is out of date")

func stale(reason string) error { return fmt.Errorf("%w: %s", errStale, reason) }

// reader reads the state topic into the cache.
//
// As long as each checkpoint names the previous one, and counts the records that have come since, the cache steps from one exact
// state to the next. After a gap, as from compaction or in another history, the reader reads on to the end, and compares the
// digests there.
type reader struct {
	source   *Source
	store    *Store
	consumer stream.Consumer
	next     int64 // the offset after the last record

	last       form.Checkpoint
	lastOffset int64 // -1: there is none
	records    int   // since last

	pending      []cache.Pair // not in the cache yet
	pendingBytes int
	whole        int // how many of pending come before last

	isBuilding bool // the cache was empty, and has not caught up since
	isProved   bool // the log has last; at first that is only the cache's claim
	isExact    bool // the cache and the whole part of pending are the state at last
	hasSpilled bool // the cache has records that come after last
	sawGap     bool

	isOfStandby bool
}

// keepUp tails the state topic, and shows the cache to views whenever it has caught up. An empty state is not shown, since only
// the owner can tell that no state is lost.
func (r *reader) keepUp(ctx context.Context) error {
	for {
		err := r.catchUp(ctx)
		for errors.Is(err, fault.ErrImporting) && ctx.Err() == nil { // it may be the cause of ctx
			err = r.awaitImport(ctx)
		}
		if err != nil {
			return err
		}
		r.source.Publish(func(s *Status) { s.Failure = nil })
		for isShown := false; r.isExact; {
			if !isShown && r.lastOffset >= 0 {
				if err := r.show(ctx); err != nil {
					return err
				}
				isShown = true
			}
			if err := r.poll(ctx); err != nil {
				return err
			}
		}
	}
}

// warmLag is how long the standby of a shard may need to reach the end of the log (acceptable.recovery.lag).
const warmLag = 250 * time.Millisecond

// show lets views read the cache. The standby of a shard then reads what was written during its load, until it is warm.
func (r *reader) show(ctx context.Context) error {
	for isWarm := !r.source.Shard.IsOfMany() || r.source.IsReader; ; {
		if err := r.source.Check(r.last); err != nil {
			return err
		}
		r.store.Show(isWarm)
		if isWarm {
			return nil
		}
		began, before := time.Now(), r.next
		if err := r.catchUp(ctx); err != nil {
			return err
		}
		isWarm = time.Since(began) <= warmLag || r.next-before <= poll.MaxRecords // on a slow link, even a few records take long
	}
}

// awaitImport reads until an import has finished, and catches up.
func (r *reader) awaitImport(ctx context.Context) error {
	r.source.Publish(func(s *Status) { s.Failure = r.source.errImporting() })
	for r.last.IsImporting {
		if err := r.poll(ctx); err != nil {
			return err
		}
	}
	return r.catchUp(ctx)
}

// catchUp reads up to the present end. After success the cache has its mark.
func (r *reader) catchUp(ctx context.Context) error {
	progress := newProgress(r.source.Logger, "state")
	// Compaction removes a record for the sake of a later one, which may lie beyond the end that was known.
	for isFirst := true; isFirst || r.sawGap; isFirst = false {
		r.sawGap = false
		if err := r.readToEnd(ctx, progress); err != nil {
			return err
		}
	}
	if !r.isProved {
		return stale("the log does not have its checkpoint")
	}
	if !r.isExact {
		if err := r.compareDigests(ctx); err != nil {
			return err
		}
	}
	r.isBuilding = false
	progress.finish()
	return r.store.settlePrevious()
}

// readToEnd returns when the cache has all transactions that have begun before the call, and no part of another.
func (r *reader) readToEnd(ctx context.Context, progress *progress) error {
	end, err := r.source.End(ctx)
	if err != nil {
		return err
	}
	if r.lastOffset >= end {
		return stale("it is ahead of the log")
	}

	read := internals.CatchUp{Admin: r.source.Admin, Consumer: r.consumer, IsTailing: true}
	read.Visit = func(records []stream.Record) error {
		defer r.awaitTurn(ctx)()
		return r.takeAll(records)
	}
	read.Watch = func(at client.CatchUpProgress) error {
		r.report(progress, end-at.Left, at)
		return nil
	}
	for {
		if err := read.To(ctx, stream.Offsets{r.source.Partition(): {Offset: end}}); err != nil {
			return staleIfOutOfRange(err)
		}
		if r.last.IsImporting {
			return r.source.errImporting()
		}
		hasPassedEnd := r.isProved && r.lastOffset+1 >= end && !r.hasSpilled
		if r.records == 0 || hasPassedEnd {
			return nil
		}

		// The end was in the middle of a transaction, whose checkpoint must exist by now.
		position, err := r.consumer.Position(r.source.Partition())
		if err != nil {
			return err
		}
		if end, err = r.source.End(ctx); err != nil {
			return err
		}
		if position >= end {
			return stale("the log ends in records without a checkpoint")
		}
	}
}

// awaitTurn keeps the loads of standbys from taking all cores from the shards that run. If ctx ends, the caller goes ahead, since it
// must not lose the records that it has polled.
func (r *reader) awaitTurn(ctx context.Context) (release func()) {
	if r.isOfStandby && r.source.Warming != nil {
		select {
		case r.source.Warming <- struct{}{}:
			return func() { <-r.source.Warming }
		case <-ctx.Done():
		}
	}
	return func() {}
}

// report shows how far a load has come.
func (r *reader) report(progress *progress, position int64, at client.CatchUpProgress) {
	progress.note(at)
	r.source.Publish(func(s *Status) {
		s.StateLeft = at.Left
		if progress.isStalled {
			s.Failure = fmt.Errorf("its load does not get past offset %d of %s, which may be offline or behind an open transaction",
				position, r.source.topic())
		}
	})
}

func staleIfOutOfRange(err error) error {
	if errors.Is(err, stream.ErrOffsetOutOfRange) {
		return stale("the log does not have its offset")
	}
	return err
}

func (r *reader) compareDigests(ctx context.Context) error {
	defer r.awaitTurn(ctx)()
	digest, err := r.store.digest(ctx)
	if err != nil {
		return err
	}
	if digest != r.last.Digest && !sabotage.On(sabotage.StaleCacheTrusted) {
		return stale("it is from another history, or older than tombstones that compaction has removed")
	}
	r.isExact = true
	return r.store.Advance(new(cache.Batch), r.lastOffset, r.last)
}

// poll waits for some records, and takes them.
func (r *reader) poll(ctx context.Context) error {
	records, err := poll.For(ctx, r.consumer, poll.MaxRecords, poll.LongestWait)
	if err != nil {
		return staleIfOutOfRange(err)
	}
	return r.takeAll(records)
}

func (r *reader) takeAll(records []stream.Record) error {
	for i := range records {
		if err := r.take(&records[i]); err != nil {
			return err
		}
	}
	return r.apply()
}

func (r *reader) take(record *stream.Record) error {
	if record.Offset < r.next {
		return stale("the log has lost its end")
	}
	r.next = record.Offset + 1

	key := string(record.Key)
	switch {
	case form.KindOf(key) == 0:
		r.source.Logger.Warn("processor ignores a record that another program has sent to its state topic", "offset", record.Offset)
	case key == form.CheckpointKey:
		c, err := form.ParseCheckpoint(record.Value)
		if err != nil {
			return err
		}
		return r.takeCheckpoint(c, record.Offset)
	default:
		r.pending = append(r.pending, cache.Pair{Key: key, Value: record.Value})
		r.pendingBytes += cache.PairSize(key, record.Value)
		r.records++
	}
	return nil
}

func (r *reader) takeCheckpoint(c form.Checkpoint, offset int64) error {
	isOwn := !r.isProved && c.ID == r.last.ID
	isNext := c.Previous == r.last.ID && c.Records == r.records
	if !isOwn && !isNext {
		if err := r.apply(); err != nil { // so that a copy of the cache has all before the gap
			return err
		}
		r.isExact = false
		r.sawGap = true
	}
	r.last = c
	r.lastOffset = offset
	r.records = 0
	r.whole = len(r.pending)
	r.isProved = true
	r.hasSpilled = false
	return nil
}

// maxPending is above the size of any transaction. More records than that without a checkpoint are a compacted part of the log.
const maxPending = form.MaxBatchBytes + form.MaxWrites + 2*poll.MaxBytes

// pendingLimit is lower while no view reads the cache, because many shards may be loading at once.
func (r *reader) pendingLimit() int {
	if r.isBuilding || !r.isExact {
		return r.source.Budget.Share(maxPending)
	}
	return maxPending
}

// apply writes the complete transactions in pending to the cache. It also writes the remaining records if they are too large to
// be one transaction.
func (r *reader) apply() (err error) {
	count := r.whole
	if r.hasSpilled || (r.pendingBytes > r.pendingLimit() && r.records > 0) {
		count = len(r.pending)
		r.hasSpilled = true
		r.isExact = false
	}
	changes := r.pending[:count]
	switch {
	case !r.isExact && !r.isBuilding && r.store.needsCopy():
		return errNeedsCopy
	case !r.isExact:
		err = r.store.spill(cache.BatchOf(changes...))
	case r.lastOffset != r.store.mark.Offset || count > 0:
		err = r.store.Advance(cache.BatchOf(changes...), r.lastOffset, r.last)
	}

	for _, p := range changes {
		r.pendingBytes -= cache.PairSize(p.Key, p.Value)
	}
	r.pending = slices.Delete(r.pending, 0, count)
	r.whole = 0
	return err
}
