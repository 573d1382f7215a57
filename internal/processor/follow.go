package processor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// errStale means that the cache does not lead to the state in the log.
var errStale = errors.New("the cache is out of date")

func stale(reason string) error { return fmt.Errorf("%w: %s", errStale, reason) }

// maxBuilds is how often an owner builds its cache from nothing before a wrong result counts as damage. The first build may have
// lost a race with the removal of tombstones. Each build of a standby can lose that race, since the owner keeps writing. So a
// standby only reports the failure, and pauses for buildPause before each further build.
const (
	maxBuilds  = 2
	buildPause = time.Minute
)

// load brings the cache up to the end of the state topic.
func (r *run) load(ctx context.Context) error {
	return r.withFollower(ctx, func(f *follower) error { return f.catchUp(ctx) })
}

// standBy keeps the cache up to date, until ctx ends or something fails.
func (r *run) standBy(outer context.Context) error {
	return r.withFollower(outer, func(f *follower) error {
		ctx, stop := endingWith(outer, r.store.cache.Context()) // a view may be the first to meet damage
		defer stop()
		err := f.keepUp(ctx)
		_, isPaused := errors.AsType[*stream.PartitionError](err) // withFollower must learn of that
		if ctx.Err() != nil && !isPaused {
			return context.Cause(ctx)
		}
		return err
	})
}

// withFollower calls read with the follower. Whenever read finds the cache stale, it rebuilds the cache and calls read again. A
// follower outlives ctx, so that an instance that is elected in the middle of a load continues that load.
func (r *run) withFollower(ctx context.Context, read func(*follower) error) error {
	for standbyBuilds := 0; ; {
		if r.follower == nil || r.store.cache.Context().Err() != nil {
			if err := r.openFollower(ctx); err != nil {
				return err
			}
		}
		f := r.follower
		err := read(f)
		_, isPaused := errors.AsType[*stream.PartitionError](err)
		switch {
		case err == nil, ctx.Err() != nil && !isPaused && !errors.Is(err, errStale) && !isPermanent(err):
			return err
		case !errors.Is(err, errStale):
			if isPaused || !errors.Is(err, stream.ErrTimeout) {
				r.closeFollower()
			}
			return about("the state topic "+r.config.StateTopic(), err)
		}

		r.closeFollower()
		switch {
		case !f.isBuilding:
			standbyBuilds = 0
		case r.IsOwner():
			r.failedBuilds++
		default:
			standbyBuilds++
		}
		if r.failedBuilds >= maxBuilds {
			return r.errWrongDigest()
		}
		if err := r.store.rebuild(r.store.mark.TopicID, err); err != nil {
			return err
		}
		if standbyBuilds >= maxBuilds {
			r.logger.Error("this standby cannot load the state, and will try again", "in", buildPause, "error", r.errWrongDigest())
			r.publish(func(s *status) { s.failure = r.errWrongDigest() })
			if !chans.Sleep(ctx, buildPause) {
				return context.Cause(ctx)
			}
		}
	}
}

// errWrongDigest says what to do about a state topic from which no cache can be built.
func (p *Processor) errWrongDigest() error {
	advice := "restore a backup, or give the processor a new Name to compute everything again"
	if p.isRemote {
		advice = "if the topic has other replicas, make one of them its leader, for example by stopping the present one, since a " +
			"broker that was away for longer than delete.retention.ms keeps deleted keys; otherwise " + advice
	}
	return fmt.Errorf("%w: the records of %s do not add up to its last checkpoint, so some are lost, or another program has "+
		"written there; %s", stream.ErrCorrupt, p.config.StateTopic(), advice)
}

// follower reads the state topic into the cache.
//
// As long as each checkpoint names the previous one, and counts the records that have come since, the cache steps from one exact
// state to the next. After a gap, as from compaction or in another history, the follower reads on to the end, and compares the
// digests there.
type follower struct {
	store    *store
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
}

func (r *run) openFollower(ctx context.Context) error {
	r.closeFollower()
	info, err := r.describeStateTopic(ctx)
	if err != nil {
		return err
	}
	if err := r.store.open(form.TopicID(info.ID)); err != nil {
		return err
	}
	if err := r.compactForRebuild(ctx); err != nil {
		return err
	}
	consumer, err := r.newReader(ctx, readerConfig())
	if err != nil {
		return err
	}

	m := r.store.mark
	isEmpty := m.Offset < 0
	err = consumer.Assign(r.statePartition())
	if err == nil && isEmpty {
		err = consumer.SeekToStart()
	} else if err == nil {
		err = consumer.Seek(r.statePartition(), m.Offset) // to see the cache's own checkpoint
	}
	if err != nil {
		closeClient(consumer)
		return err
	}
	r.follower = &follower{
		store: r.store, consumer: consumer, last: m.Checkpoint, lastOffset: m.Offset, isBuilding: isEmpty, isProved: isEmpty, isExact: true,
	}
	return nil
}

func (r *run) closeFollower() {
	if r.follower != nil {
		closeClient(r.follower.consumer)
		r.follower = nil
	}
}

// keepUp tails the state topic, and shows the cache to views whenever it has caught up. An empty state is not shown, since only
// the owner can tell that no state is lost.
func (f *follower) keepUp(ctx context.Context) error {
	for {
		if err := f.catchUp(ctx); err != nil {
			return err
		}
		f.store.run.publish(func(s *status) { s.failure = nil })
		for isShown := false; f.isExact; {
			if !isShown && f.lastOffset >= 0 {
				f.store.show()
				isShown = true
			}
			if err := f.poll(ctx); err != nil {
				return err
			}
		}
	}
}

// catchUp reads up to the present end. After success the cache has its mark.
func (f *follower) catchUp(ctx context.Context) error {
	progress := newProgress(f.store.run.logger, "state")
	// Compaction removes a record for the sake of a later one, which may lie beyond the end that was known.
	for isFirst := true; isFirst || f.sawGap; isFirst = false {
		f.sawGap = false
		if err := f.readToEnd(ctx, progress); err != nil {
			return err
		}
	}
	if !f.isProved {
		return stale("the log does not have its checkpoint")
	}
	if !f.isExact {
		if err := f.compareDigests(ctx); err != nil {
			return err
		}
	}
	f.isBuilding = false
	f.store.run.failedBuilds = 0
	progress.finish()
	return nil
}

// readToEnd returns when the cache has all transactions that have begun before the call, and no part of another.
func (f *follower) readToEnd(ctx context.Context, progress *progress) error {
	r := f.store.run
	end, err := r.stateEnd(ctx)
	if err != nil {
		return err
	}
	if f.lastOffset >= end {
		return stale("it is ahead of the log")
	}

	read := internals.CatchUp{Admin: r.admin, Consumer: f.consumer, IsTailing: true, Visit: f.takeAll}
	read.Watch = func(at client.CatchUpProgress) error {
		f.report(progress, end-at.Left, at.Left)
		return nil
	}
	for {
		if err := read.To(ctx, stream.Offsets{r.statePartition(): {Offset: end}}); err != nil {
			return staleIfOutOfRange(err)
		}
		hasPassedEnd := f.isProved && f.lastOffset+1 >= end && !f.hasSpilled
		if f.records == 0 || hasPassedEnd {
			return nil
		}

		// The end was in the middle of a transaction, whose checkpoint must exist by now.
		position, err := f.consumer.Position(r.statePartition())
		if err != nil {
			return err
		}
		if end, err = r.stateEnd(ctx); err != nil {
			return err
		}
		if position >= end {
			return stale("the log ends in records without a checkpoint")
		}
	}
}

// report shows how far a load has come.
func (f *follower) report(progress *progress, position, left int64) {
	r := f.store.run
	progress.note(left)
	r.publish(func(s *status) {
		s.stateLeft = left
		if progress.isStalled {
			s.failure = fmt.Errorf("its load does not get past offset %d of %s, which may be offline or behind an open transaction",
				position, r.config.StateTopic())
		}
	})
}

func staleIfOutOfRange(err error) error {
	if errors.Is(err, stream.ErrOffsetOutOfRange) {
		return stale("the log does not have its offset")
	}
	return err
}

func (f *follower) compareDigests(ctx context.Context) error {
	digest, err := f.store.digest(ctx)
	if err != nil {
		return err
	}
	if digest != f.last.Digest && !sabotage.On(sabotage.StaleCacheTrusted) {
		return stale("it is from another history, or older than tombstones that compaction has removed")
	}
	f.isExact = true
	return f.store.advance(nil, f.lastOffset, f.last)
}

// poll waits for some records, and takes them.
func (f *follower) poll(ctx context.Context) error {
	records, err := pollFor(ctx, f.consumer, maxPoll, longestWait)
	if err != nil {
		return staleIfOutOfRange(err)
	}
	return f.takeAll(records)
}

func (f *follower) takeAll(records []stream.Record) error {
	for i := range records {
		if err := f.take(&records[i]); err != nil {
			return err
		}
	}
	return f.apply()
}

func (f *follower) take(r *stream.Record) error {
	if r.Offset < f.next {
		return stale("the log has lost its end")
	}
	f.next = r.Offset + 1

	key := string(r.Key)
	switch {
	case form.KindOf(key) == 0:
		f.store.run.logger.Warn("processor ignores a record that another program has sent to its state topic", "offset", r.Offset)
	case key == form.CheckpointKey:
		c, err := form.ParseCheckpoint(r.Value)
		if err != nil {
			return err
		}
		f.takeCheckpoint(c, r.Offset)
	default:
		f.pending = append(f.pending, cache.Pair{Key: key, Value: r.Value})
		f.pendingBytes += sizeOf(key, r.Value)
		f.records++
	}
	return nil
}

func (f *follower) takeCheckpoint(c form.Checkpoint, offset int64) {
	isOwn := !f.isProved && c.ID == f.last.ID
	isNext := c.Previous == f.last.ID && c.Records == f.records
	if !isOwn && !isNext {
		f.isExact = false
		f.sawGap = true
	}
	f.last = c
	f.lastOffset = offset
	f.records = 0
	f.whole = len(f.pending)
	f.isProved = true
	f.hasSpilled = false
}

// maxPending is above the size of any transaction. More records than that without a checkpoint are a compacted part of the log.
const maxPending = maxBatchBytes + MaxWrites + 2*pollBytes

// apply writes the complete transactions in pending to the cache. It also writes the remaining records if they are too large to
// be one transaction.
func (f *follower) apply() (err error) {
	count := f.whole
	if f.hasSpilled || f.pendingBytes > maxPending && f.records > 0 {
		count = len(f.pending)
		f.hasSpilled = true
		f.isExact = false
	}
	changes := slices.Clip(f.pending[:count])
	switch {
	case !f.isExact:
		err = f.store.spill(changes)
	case f.lastOffset != f.store.mark.Offset || count > 0:
		err = f.store.advance(changes, f.lastOffset, f.last)
	}

	for _, p := range changes {
		f.pendingBytes -= sizeOf(p.Key, p.Value)
	}
	f.pending = slices.Delete(f.pending, 0, count)
	f.whole = 0
	return err
}

// progressInterval is the time between two lines about a load.
const progressInterval = 10 * time.Second

// progress logs the progress of a long load.
type progress struct {
	logger        *slog.Logger
	began, logged time.Time
	left          int64 // at the last line; -1: there was none
	isStalled     bool  // left was the same at the last two lines
}

func newProgress(logger *slog.Logger, what string) *progress {
	now := time.Now()
	return &progress{logger: logger.With("loading", what), began: now, logged: now, left: -1}
}

func (p *progress) note(left int64) {
	if time.Since(p.logged) < progressInterval {
		return
	}
	logger := p.logger.With("offsets_left", left, "elapsed", time.Since(p.began).Round(time.Second))
	p.isStalled = left == p.left
	if p.isStalled {
		logger.Warn("processor's load does not advance; the topic may be offline or behind an open transaction")
	} else {
		logger.Info("processor is loading")
	}
	p.logged = time.Now()
	p.left = left
}

func (p *progress) finish() {
	if p.logged != p.began {
		p.logger.Info("processor has loaded", "elapsed", time.Since(p.began).Round(time.Second))
	}
}
