package follower

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

var errRewound = errors.New("the topic of a lookup has lost records, so all lookups are loaded again")

// Lookups keeps the topics of the lookups in a cache of their own. Those topics have no checkpoints by which an old copy could be
// checked, so each call of Follow begins with an empty cache.
type Lookups struct {
	source *Source
	dir    *Directory
	topics []string
	waker  poll.Interrupter
	asked  atomic.Int64 // calls of Ask
	// absence is nil until the first load has ended. Only the goroutine of Follow uses it.
	absence *poll.Absence
}

// NewLookups returns the lookups of some topics, which are not read before Follow.
func NewLookups(source *Source, dir *Directory, topics []string) *Lookups {
	return &Lookups{source: source, dir: dir, topics: topics}
}

// Ask requests a catch-up, and returns the request's number. When the Status's LookupsServed has reached that number, the cache
// has all that was committed before the call.
func (l *Lookups) Ask() int64 {
	defer l.waker.Interrupt()
	return l.asked.Add(1)
}

// Follow loads the lookups and keeps them up to date, until ctx ends or they must be loaded again.
func (l *Lookups) Follow(outer context.Context) error {
	if err := l.dir.remove(lookupsSuffix); err != nil {
		return err
	}
	c, err := l.dir.open(lookupsSuffix)
	if err != nil {
		return err
	}
	defer func() {
		l.source.Publish(func(s *Status) { s.Lookups = nil })
		c.Close()
		_ = l.dir.remove(lookupsSuffix) // the next call tries again
	}()
	ctx, stop := poll.EndingWith(outer, c.Context())
	defer stop()

	config := poll.Config()
	config.Topics = l.topics
	config.Reset = stream.ResetEarliest
	consumer, err := l.source.NewConsumer(ctx, config)
	if err != nil {
		return err
	}
	defer poll.Close(consumer)

	reader := &lookupReader{
		Lookups: l, writer: newLookupWriter(c, l.source.Logger), consumer: consumer,
		next: map[stream.TopicPartition]int64{}, ids: map[string][16]byte{},
	}
	for {
		err := reader.step(ctx)
		isUnknown := errors.Is(err, stream.ErrUnknownTopic)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, fault.ErrNoLookup):
			return err
		case isUnknown && (l.absence == nil || l.absence.IsFinal()):
			return fmt.Errorf("%w: %w", fault.ErrNoLookup, err)
		case isUnknown, stream.IsRetriable(err): // what is loaded stays right meanwhile
			l.source.Logger.Warn("processor cannot read a lookup for now", "error", err)
			l.source.Publish(func(s *Status) { s.LookupsFailure = err })
			chans.Sleep(ctx, poll.LongestCheck)
			consumer.Resume(consumer.Paused()...)
			reader.isCurrent = false
		case err != nil:
			return err
		}
	}
}

// lookupReader is one load of the lookups.
type lookupReader struct {
	*Lookups
	writer    *lookupWriter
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
		return l.waker.During(ctx, func(ctx context.Context) error {
			records, err := poll.For(ctx, l.consumer, poll.MaxRecords, poll.LongestWait)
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
	l.writer.isLoaded = true
	l.absence = new(poll.Absence)
	l.served = asked
	l.source.Publish(func(s *Status) {
		s.Lookups = l.writer.cache
		s.LookupsServed = asked
		s.LookupsFailure = nil
		s.HeldLookups = nil
	})
	return nil
}

func (l *lookupReader) catchUp(ctx context.Context) error {
	if err := l.findPartitions(ctx); err != nil || len(l.next) == 0 {
		return err
	}
	ends, err := l.source.Admin.EndOffsets(ctx, slices.Collect(maps.Keys(l.next))...)
	if err != nil {
		return err
	}
	for tp, end := range ends {
		if end.Offset < l.next[tp] {
			return errRewound
		}
	}

	progress := newProgress(l.source.Logger, "lookups")
	read := internals.CatchUp{Admin: l.source.Admin, Consumer: l.consumer, IsTailing: true, Visit: l.apply}
	read.Watch = func(at client.CatchUpProgress) error {
		progress.note(at)
		if !l.isCurrent {
			l.source.Publish(func(s *Status) { s.LookupsLeft = at.Left })
		}
		if at.Idle >= poll.Patience {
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
	l.source.Publish(func(s *Status) { s.HeldLookups = tps })
	if held >= poll.HoldWarning {
		l.source.Logger.Warn("processor waits for a lookup that is offline or behind an open transaction", "partitions", tps)
	}
}

// findPartitions adds new partitions to next. On a cluster it asks only at first, and then relies on the consumer.
func (l *lookupReader) findPartitions(ctx context.Context) error {
	tps := l.consumer.Assignment()
	if !l.isCurrent || !l.source.isRemote() {
		infos, err := l.describeTopics(ctx)
		if err != nil {
			return err
		}
		for _, info := range infos {
			wasUnknown := l.absence != nil && l.absence.HasBegun()
			id, isKnown := l.ids[info.Name]
			if !isKnown {
				l.warnOfRetention(ctx, info)
			}
			if isKnown && id != info.ID && wasUnknown { // the new topic may not be filled yet
				return fmt.Errorf("%w: %w: %s was deleted, and has been created again", fault.ErrNoLookup, stream.ErrUnknownTopic, info.Name)
			}
			l.ids[info.Name] = info.ID
			tps = append(tps, poll.Partitions(info.Name, info.Partitions)...)
		}
	}
	for _, tp := range tps {
		l.next[tp] = max(l.next[tp], 0)
		l.writer.notePartition(tp)
	}
	return nil
}

// describeTopics describes the topics of the lookups. Beside a writer, a read-only engine learns of a topic only by its first
// record. So there a topic that has never been seen counts as empty.
func (l *lookupReader) describeTopics(ctx context.Context) (all []stream.TopicInfo, _ error) {
	if l.source.IsReader {
		ctx = client.WithOptionalSettings(ctx)
	}
	engine := internals.EngineOf(l.source.Client)
	if engine == nil || internals.Broker(engine).CheckUnchanged() == nil {
		return l.source.Admin.Topics(ctx, l.topics...)
	}
	for _, topic := range l.topics {
		infos, err := l.source.Admin.Topics(ctx, topic)
		_, wasSeen := l.ids[topic]
		if err != nil && (wasSeen || !errors.Is(err, stream.ErrUnknownTopic)) {
			return nil, err
		}
		all = append(all, infos...)
	}
	return all, nil
}

// apply writes some records to the cache.
func (l *lookupReader) apply(records []stream.Record) error {
	for i := range records {
		r := &records[i]
		tp := stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		if r.Offset < l.next[tp] {
			return errRewound
		}
		l.next[tp] = r.Offset + 1
		l.writer.notePartition(tp)
	}
	return l.writer.write(records)
}

// warnOfRetention warns of a topic that loses keys which nothing has deleted. A running instance would keep them until its restart.
func (l *lookupReader) warnOfRetention(ctx context.Context, info stream.TopicInfo) {
	settings := info.Config
	if cluster, ok := l.source.Admin.(owntopic.Cluster); ok {
		if inEffect, _, err := cluster.TopicSettings(ctx, info.Name); err == nil {
			settings = inEffect
		}
	}
	isSet := func(name string) bool { return settings[name] != "" && settings[name] != "-1" }
	deletes := strings.TrimSpace(settings["cleanup.policy"]) != "compact"
	if (deletes && (isSet("retention.ms") || isSet("retention.bytes"))) || settings["runnel.delete.finished"] == "true" {
		l.source.Logger.Warn("retention removes the keys of a lookup, so they will be missing after a restart; set the topic's "+
			"cleanup.policy to compact alone, without DeleteFinished", "topic", info.Name)
	}
}
