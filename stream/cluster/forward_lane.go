package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// lane is a forwarder's progress in one partition of the engine.
type lane struct {
	tp      stream.TopicPartition
	topic   stream.TopicInfo
	sources sources

	next      int64          // all records before it have arrived, are dead or were dropped; -1 until it is loaded
	finished  map[int64]bool // the later records that have arrived or are dead, since a round can fail in part
	sendingTo int64          // the offset after the records on their way, or 0
	committed stream.OffsetMetadata
	sentBytes int64     // since that commit, before compression
	servedAt  time.Time // when a round last had records of it

	dropped         int64 // how many offsets before next were deleted unsent
	reportedDropped int64 // what the metrics have counted, which includes offsets after sendingTo

	err     error // why the lane waits
	retryAt time.Time
}

func (l *lane) fail(err error) {
	l.err = err
	l.retryAt = time.Now().Add(forwardRetryInterval)
}

func (l *lane) isWaiting() bool { return l.next < 0 || time.Now().Before(l.retryAt) }

func (l *lane) isUnsent(r stream.Record) bool { return r.Offset >= l.next && !l.finished[r.Offset] }

// laneError returns the error of the first lane that has one, or else that of a missing topic.
func (f *forwarder) laneError() (err error) {
	for _, tp := range partitionsOf(f.lanes) {
		err = cmp.Or(err, f.lanes[tp].err)
	}
	err = cmp.Or(err, f.missingTarget)
	if time.Since(f.startedAt) < forwardIdleInterval {
		return err // the program may be about to create the topic
	}
	return cmp.Or(err, f.missingTopic)
}

// keepBooks brings the lanes up to date with the engine, and commits them if that is due.
func (f *forwarder) keepBooks(ctx context.Context) error {
	f.countDeadLetters(ctx)
	if err := f.survey(ctx); err != nil || !f.isCommitDue() {
		return err
	}
	offsets := f.uncommitted()
	if len(offsets) == 0 {
		return nil
	}
	if err := f.consumer.CommitOffsets(ctx, offsets); err != nil {
		return err
	}
	for tp, at := range offsets {
		f.lanes[tp].committed = at
		f.lanes[tp].sentBytes = 0
	}
	f.commitAfter = time.Now().Add(forwardCommitInterval)
	return nil
}

// isCommitDue reports whether the interval has passed, or what has been sent takes up too much of a topic's bound.
func (f *forwarder) isCommitDue() bool {
	for _, l := range f.lanes {
		t, err := f.broker.Catalog.Topic(l.tp.Topic)
		if err == nil && t.MaxBacklogBytes() > 0 && l.sentBytes >= client.EarlyCommitBytes(t.MaxBacklogBytes()) {
			return true
		}
	}
	return !time.Now().Before(f.commitAfter)
}

func (f *forwarder) uncommitted() stream.Offsets {
	offsets := stream.Offsets{}
	for tp, l := range f.lanes {
		at := stream.OffsetMetadata{Offset: l.next, Metadata: l.sources.String()}
		if l.next >= 0 && at != l.committed {
			offsets[tp] = at
		}
	}
	return offsets
}

// survey gives each partition a lane, and removes those of deleted topics.
func (f *forwarder) survey(ctx context.Context) error {
	topics := map[string]stream.TopicInfo{}
	f.missingTopic = nil
	for _, name := range f.options.Topics {
		found, err := f.engine.Admin().Topics(ctx, name)
		switch {
		case err == nil:
			topics[name] = found[0]
		case errors.Is(err, kafka.ErrUnknownTopic):
			f.missingTopic = fmt.Errorf("in the engine: %w", err)
		default:
			return err
		}
	}
	maps.DeleteFunc(f.lanes, func(tp stream.TopicPartition, l *lane) bool { return l.topic.ID != topics[tp.Topic].ID })

	for _, tp := range f.consumer.Assignment() {
		if int(tp.Partition) >= topics[tp.Topic].Partitions {
			continue
		}
		if f.lanes[tp] == nil {
			f.lanes[tp] = &lane{tp: tp, next: -1, finished: map[int64]bool{}}
		}
		l := f.lanes[tp]
		l.topic = topics[tp.Topic]
		if err := f.surveyLane(ctx, l); err != nil {
			f.failLane(ctx, l, err)
		}
	}
	return nil
}

// surveyLane loads a new lane, and counts the records that the engine has deleted before they were sent.
func (f *forwarder) surveyLane(ctx context.Context, l *lane) error {
	starts, err := f.engine.Admin().StartOffsets(ctx, l.tp)
	if err != nil {
		return err
	}
	start := starts[l.tp].Offset
	if l.next < 0 {
		if err := f.loadLane(ctx, l, start); err != nil {
			return err
		}
	}

	// The records on their way are in memory, so they count as dropped only once their round has failed.
	dropped := l.dropped + max(start-max(l.next, l.sendingTo), 0)
	if dropped > l.reportedDropped {
		f.status.addDropped(l.tp, dropped-l.reportedDropped)
		l.reportedDropped = dropped
	}
	if l.sendingTo == 0 {
		l.dropped = dropped
		l.next = max(l.next, start)
	}
	return nil
}

// loadLane continues at the committed offset, or else at the start of the log.
func (f *forwarder) loadLane(ctx context.Context, l *lane, start int64) error {
	committed, err := f.consumer.Committed(ctx, l.tp)
	if err != nil {
		return err
	}
	at, ok := committed[l.tp]
	if !ok {
		at.Offset = start
	}
	if err := f.consumer.Seek(l.tp, max(at.Offset, start)); err != nil {
		return err
	}
	l.next = at.Offset
	l.sources = parseSources(at.Metadata)
	f.addSource(l)
	return nil
}

// addSource gives the engine's present epoch a source, and has it committed before the next round.
func (f *forwarder) addSource(l *lane) {
	l.sources = l.sources.with(f.broker.Epoch())
	f.commitAfter = time.Time{}
}

// poll returns the next records by lane, also with an error. It has an entry for each lane that was not paused.
func (f *forwarder) poll(ctx context.Context) (map[*lane][]stream.Record, error) {
	before := maps.Clone(f.lanes)
	polled := map[*lane][]stream.Record{}
	wait := forwardIdleInterval
	if f.missingTarget != nil {
		wait = forwardRetryInterval
	}
	for tp, l := range f.lanes {
		if l.isWaiting() {
			f.consumer.Pause(tp)
		} else {
			f.consumer.Resume(tp)
			polled[l] = nil
		}
		if l.err != nil || l.next != l.committed.Offset {
			wait = forwardCommitInterval
		}
	}

	limited, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	records, err := f.consumer.Poll(limited, forwardPollRecords)
	f.consumer.(interface{ DropBatches() }).DropBatches()
	if failed, ok := errors.AsType[*stream.PartitionError](err); ok && before[failed.TopicPartition] != nil {
		f.failLane(ctx, before[failed.TopicPartition], err)
		return nil, nil
	}
	if err != nil && limited.Err() == nil {
		return nil, err
	}
	for _, r := range records {
		if l := before[partition(r.Topic, r.Partition)]; l != nil && l.next >= 0 {
			polled[l] = append(polled[l], r)
		}
	}
	for l, records := range polled {
		if l.err != nil && len(records) == 0 && f.isAtEnd(ctx, l) {
			l.err = nil // it has nothing left to fail on
		}
	}

	// The poll may have jumped over dropped records, or read a topic that was created anew. A new lane reads its records again.
	return polled, f.survey(context.WithoutCancel(ctx))
}

func (f *forwarder) isAtEnd(ctx context.Context, l *lane) bool {
	lags, err := f.consumer.Lag(ctx, l.tp)
	return err == nil && lags[l.tp].Records == 0
}

// advance moves each polled lane to its first record that is still to be sent.
func (f *forwarder) advance(polled map[*lane][]stream.Record) {
	for l, records := range polled {
		if f.lanes[l.tp] != l {
			continue
		}
		l.sendingTo = 0
		if i := slices.IndexFunc(records, l.isUnsent); i >= 0 {
			l.next = records[i].Offset
			if err := f.consumer.Seek(l.tp, l.next); err != nil {
				delete(f.lanes, l.tp) // its successor starts at the committed offset
			}
		} else if position, err := f.consumer.Position(l.tp); err == nil {
			l.next = max(l.next, position) // the position also passes markers and aborted records
		}
		maps.DeleteFunc(l.finished, func(offset int64, _ bool) bool { return offset < l.next })
		if len(l.finished) == 0 && len(records) > 0 {
			l.finished = map[int64]bool{} // an emptied map keeps its memory
		}
	}
}
