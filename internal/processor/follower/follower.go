package follower

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// maxBuilds is how often an owner builds its cache from nothing before a wrong result counts as damage. The first build may have
// lost a race with the removal of tombstones. Each build of a standby can lose that race, since the owner keeps writing. So a
// standby only reports the failure, and pauses for buildPause before each further build.
const (
	maxBuilds  = 2
	buildPause = time.Minute
)

// Follower fills a Store from the state topic. It is for one goroutine at a time.
type Follower struct {
	source       *Source
	store        *Store
	reader       *reader // nil: the next call makes one
	failedBuilds int     // by Load, from an empty cache, in a row
}

// New returns a Follower, which reads nothing before Load or StandBy.
func New(store *Store) *Follower { return &Follower{source: store.source, store: store} }

// Load brings the cache up to the end that the state topic has at the call. Errors: stream.ErrCorrupt; fault.ErrImporting.
func (f *Follower) Load(ctx context.Context) error {
	return f.withReader(ctx, true, func(r *reader) error { return r.catchUp(ctx) })
}

// StandBy keeps the cache up to date, until ctx ends or something fails.
func (f *Follower) StandBy(outer context.Context) error {
	return f.withReader(outer, false, func(r *reader) error {
		ctx, stop := poll.EndingWith(outer, f.store.cache.Context()) // a view may be the first to meet damage
		defer stop()
		err := r.keepUp(ctx)
		// withReader must learn of these three, since the reader cannot continue after them.
		_, isPaused := errors.AsType[*stream.PartitionError](err)
		if ctx.Err() != nil && !isPaused && !fault.IsAny(err, errNeedsCopy, errStale) {
			return context.Cause(ctx)
		}
		return err
	})
}

// withReader calls read with the reader. Whenever read finds the cache stale, it rebuilds the cache and calls read again. A
// reader outlives ctx, so that an instance that is elected in the middle of a load continues that load.
func (f *Follower) withReader(ctx context.Context, isOwner bool, read func(*reader) error) error {
	for standbyBuilds := 0; ; {
		if f.reader == nil || f.store.cache.Context().Err() != nil {
			if err := f.openReader(ctx); err != nil {
				return err
			}
		}
		r := f.reader
		r.isOfStandby = !isOwner && !f.source.IsReader
		err := read(r)
		if errors.Is(err, errNeedsCopy) {
			f.Close()
			if err := f.store.copyToPrevious(ctx); err != nil {
				return err
			}
			continue
		}
		if !r.isBuilding {
			f.failedBuilds = 0
		}
		_, isPaused := errors.AsType[*stream.PartitionError](err)
		switch {
		case err == nil, ctx.Err() != nil && !isPaused && !errors.Is(err, errStale) && !fault.IsPermanent(err):
			return err
		case !errors.Is(err, errStale):
			if isPaused || !errors.Is(err, stream.ErrTimeout) {
				f.Close()
			}
			return fault.About("the state topic "+f.source.topic(), err)
		}

		f.Close()
		switch {
		case !r.isBuilding:
			standbyBuilds = 0
		case isOwner:
			f.failedBuilds++
		default:
			standbyBuilds++
		}
		if f.failedBuilds >= maxBuilds {
			return f.errWrongDigest()
		}
		if err := f.store.replaceStale(ctx, f.store.mark.TopicID, err); err != nil {
			return err
		}
		if standbyBuilds >= maxBuilds {
			f.source.Logger.Error("this instance cannot load the state, and will try again", "in", buildPause, "error", f.errWrongDigest())
			f.source.Publish(func(s *Status) { s.Failure = f.errWrongDigest() })
			if !chans.Sleep(ctx, buildPause) {
				return context.Cause(ctx)
			}
		}
	}
}

// errWrongDigest says what to do about a state topic from which no cache can be built.
func (f *Follower) errWrongDigest() error {
	wayOut := f.source.Advice().AfterLoss(f.store.dir.pathOf(previousSuffix))
	if f.source.isRemote() {
		wayOut = "if the topic has other replicas, make one of them its leader, for example by stopping the present one, since a " +
			"broker that was away for longer than delete.retention.ms keeps deleted keys; otherwise " + wayOut
	}
	return fmt.Errorf("%w: the records of %s do not add up to its last checkpoint, so some are lost, or another program has "+
		"written there; %s", stream.ErrCorrupt, f.source.topic(), wayOut)
}

func (f *Follower) openReader(ctx context.Context) error {
	f.Close()
	info, err := f.source.Describe(ctx)
	if f.source.IsReader && errors.Is(err, stream.ErrUnknownTopic) { // after a rename, its values would stay old for ever
		f.store.hide()
	}
	if err == nil && !f.source.IsReader {
		err = f.source.CheckWritable(ctx)
	}
	if err != nil {
		return err
	}
	if err := f.store.open(ctx, form.TopicID(info.ID)); err != nil {
		return err
	}
	if err := f.store.dir.compactForRebuild(ctx, f.source); err != nil {
		return err
	}
	consumer, err := f.source.NewConsumer(ctx, f.source.PollConfig())
	if err != nil {
		return err
	}

	m := f.store.mark
	isEmpty := m.Offset < 0
	err = consumer.Assign(f.source.Partition())
	if err == nil && isEmpty {
		err = consumer.SeekToStart()
	} else if err == nil {
		err = consumer.Seek(f.source.Partition(), m.Offset) // to see the cache's own checkpoint
	}
	if err != nil {
		poll.Close(consumer)
		return err
	}
	f.reader = &reader{
		source: f.source, store: f.store, consumer: consumer,
		last: m.Checkpoint, lastOffset: m.Offset, isBuilding: isEmpty, isProved: isEmpty, isExact: true,
	}
	return nil
}

// Close closes the consumer. The Follower can be used again.
func (f *Follower) Close() {
	if f.reader != nil {
		poll.Close(f.reader.consumer)
		f.reader = nil
	}
}
