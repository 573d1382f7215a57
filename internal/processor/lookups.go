package processor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

var (
	errNoLookup = errors.New("a processor does not create the topic of a lookup")
	errRewound  = errors.New("the topic of a lookup has lost records, so all lookups are loaded again")
)

// lookups keeps the topics of the lookups in a cache of their own. Those topics have no checkpoints by which an old copy could be
// checked, so each call of follow begins with an empty cache.
type lookups struct {
	run   *run
	waker interrupter
	asked atomic.Int64 // calls of ask
	// absence is nil until the first load has ended. Only the goroutine of follow uses it.
	absence *absence
}

// lookupKey returns the key under which the cache of the lookups stores a topic's key.
func lookupKey(topic, key string) string { return form.Key(form.KindTable, topic, key) }

// ask requests a catch-up, and returns the request's number. When the status's lookupsServed has reached that number, the cache
// has all that was committed before the call.
func (l *lookups) ask() int64 {
	defer l.waker.interrupt()
	return l.asked.Add(1)
}

// await returns when the cache has all that was committed before the call.
func (l *lookups) await(ctx context.Context) error {
	number := l.ask()
	return l.run.await(ctx, func(s *status) bool { return s.lookupsServed >= number })
}

// follow loads the lookups and keeps them up to date, until ctx ends or they must be loaded again.
func (l *lookups) follow(outer context.Context) error {
	r := l.run
	if err := r.dir.remove(lookupsSuffix); err != nil {
		return err
	}
	c, err := r.dir.open(lookupsSuffix)
	if err != nil {
		return err
	}
	defer func() {
		r.publish(func(s *status) { s.lookups = nil })
		c.Close()
		_ = r.dir.remove(lookupsSuffix) // the next call tries again
	}()
	ctx, stop := endingWith(outer, c.Context())
	defer stop()

	config := readerConfig()
	config.Topics = slices.Sorted(maps.Keys(r.handlers.lookups))
	config.Reset = stream.ResetEarliest
	consumer, err := r.newReader(ctx, config)
	if err != nil {
		return err
	}
	defer closeClient(consumer)

	reader := &lookupReader{
		lookups: l, topics: config.Topics, cache: c, consumer: consumer, next: map[stream.TopicPartition]int64{}, ids: map[string][16]byte{},
	}
	for {
		err := reader.step(ctx)
		isUnknown := errors.Is(err, stream.ErrUnknownTopic)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, errNoLookup):
			return err
		case isUnknown && (l.absence == nil || l.absence.isFinal()):
			return fmt.Errorf("%w: %w", errNoLookup, err)
		case isUnknown, stream.IsRetriable(err): // what is loaded stays right meanwhile
			r.logger.Warn("processor cannot read a lookup for now", "error", err)
			r.publish(func(s *status) { s.lookupsFailure = err })
			chans.Sleep(ctx, longestCheck)
			consumer.Resume(consumer.Paused()...)
			reader.isCurrent = false
		case err != nil:
			return err
		}
	}
}

// lookupReader is one load of the lookups.
type lookupReader struct {
	*lookups
	topics    []string
	cache     cache.Cache
	consumer  stream.Consumer
	next      map[stream.TopicPartition]int64 // has all partitions that are known
	ids       map[string][16]byte             // of the topics
	served    int64
	isCurrent bool // it has caught up, and nothing has failed since
}

// step catches up if that is asked for, and otherwise waits for records.
func (l *lookupReader) step(ctx context.Context) error {
	asked := l.asked.Load()
	if l.isCurrent && asked == l.served {
		return l.waker.during(ctx, func(ctx context.Context) error {
			records, err := pollFor(ctx, l.consumer, maxPoll, longestWait)
			if len(records) == 0 {
				return err
			}
			return l.apply(records)
		})
	}

	if err := l.catchUp(ctx); err != nil {
		return err
	}
	l.isCurrent = true
	l.absence = new(absence)
	l.served = asked
	l.run.publish(func(s *status) {
		s.lookups = l.cache
		s.lookupsServed = asked
		s.lookupsFailure = nil
		s.heldLookups = nil
	})
	return nil
}

func (l *lookupReader) catchUp(ctx context.Context) error {
	if err := l.findPartitions(ctx); err != nil {
		return err
	}
	ends, err := l.run.admin.EndOffsets(ctx, slices.Collect(maps.Keys(l.next))...)
	if err != nil {
		return err
	}
	for tp, end := range ends {
		if end.Offset < l.next[tp] {
			return errRewound
		}
	}

	progress := newProgress(l.run.logger, "lookups")
	read := internals.CatchUp{Admin: l.run.admin, Consumer: l.consumer, IsTailing: true, Visit: l.apply}
	read.Watch = func(at client.CatchUpProgress) error {
		progress.note(at.Left)
		if !l.isCurrent {
			l.run.publish(func(s *status) { s.lookupsLeft = at.Left })
		}
		if at.Idle >= patience {
			l.noteHeld(at.Behind, at.Idle)
		}
		return nil
	}
	if err := read.To(ctx, ends); err != nil {
		return err
	}
	progress.finish()
	return nil
}

func (l *lookupReader) noteHeld(tps []stream.TopicPartition, held time.Duration) {
	l.isCurrent = false
	l.run.publish(func(s *status) { s.heldLookups = tps })
	if held >= holdWarning {
		l.run.logger.Warn("processor waits for a lookup that is offline or behind an open transaction", "partitions", tps)
	}
}

// findPartitions adds new partitions to next. On a cluster it asks only at first, and then relies on the consumer.
func (l *lookupReader) findPartitions(ctx context.Context) error {
	tps := l.consumer.Assignment()
	if !l.isCurrent || !l.run.isRemote {
		infos, err := l.run.admin.Topics(ctx, l.topics...)
		if err != nil {
			return err
		}
		for _, info := range infos {
			wasUnknown := l.absence != nil && !l.absence.since.IsZero()
			if id, isKnown := l.ids[info.Name]; isKnown && id != info.ID && wasUnknown { // the new topic may not be filled yet
				return fmt.Errorf("%w: %w: %s was deleted, and has been created again", errNoLookup, stream.ErrUnknownTopic, info.Name)
			}
			l.ids[info.Name] = info.ID
			tps = append(tps, partitionsOf(info.Name, info.Partitions)...)
		}
	}
	for _, tp := range tps {
		l.next[tp] = max(l.next[tp], 0)
	}
	return nil
}

// apply writes some records to the cache.
func (l *lookupReader) apply(records []stream.Record) error {
	changes := make([]cache.Pair, 0, len(records))
	for i := range records {
		r := &records[i]
		tp := stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		if r.Offset < l.next[tp] {
			return errRewound
		}
		l.next[tp] = r.Offset + 1
		if r.Key != nil {
			changes = append(changes, cache.Pair{Key: lookupKey(r.Topic, string(r.Key)), Value: r.Value})
		}
	}
	return l.cache.Apply(changes)
}
