package cron

import (
	"container/heap"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// These limit one transaction, and so the memory for it and the time for which Set waits.
const (
	maxTicksPerStep = 4096
	maxBytesPerStep = 4 << 20
)

// dueTick is a tick that is due, with what is to be written for it.
type dueTick struct {
	entry      *entry
	tick       int64
	record     stream.Record
	skipReason string // if it is not "", record is not produced
}

// postponed holds the entries whose ticks could not be enqueued. They are out of the heap until retryAt.
type postponed struct {
	entries []*entry
	backoff time.Duration
	retryAt time.Time // by the monotonic clock
}

// shorten returns a wait that does not end after the next retry.
func (p *postponed) shorten(wait time.Duration) time.Duration {
	if len(p.entries) == 0 {
		return wait
	}
	return min(wait, time.Until(p.retryAt))
}

// retryPostponed makes the postponed entries due again, if it is time for that, or a full topic has given the scheduler a turn.
func (s *Scheduler) retryPostponed(hasTurn bool) {
	if p := &s.postponed; hasTurn || !time.Now().Before(p.retryAt) {
		s.table.putBack(p.entries)
		p.entries = nil
	}
}

func (s *Scheduler) postpone(ticks []dueTick, cause error) {
	p := &s.postponed
	if len(p.entries) == 0 {
		if !ticks[0].entry.hasFailed {
			p.backoff = 0
		}
		p.backoff = sessionBackoff.Next(p.backoff)
		p.retryAt = time.Now().Add(p.backoff)
	}
	for _, t := range ticks {
		t.entry.hasFailed = true
		t.entry.isPostponed = true
		p.entries = append(p.entries, t.entry)
	}
	s.logger.Warn("cron: cannot enqueue jobs; trying again", "jobs", len(ticks),
		"first", kafka.Printable(ticks[0].entry.name), "error", kafka.Printable(cause.Error()))
}

// enqueueDue enqueues, skips or postpones as many of the due ticks as fit into one step.
func (s *Scheduler) enqueueDue(ctx context.Context) error {
	now := s.clock.now()
	entries := s.takeDue(now)
	defer func() { // the next read replaces those whose ticks have been committed
		s.table.putBack(slices.DeleteFunc(entries, func(e *entry) bool { return e.isPostponed }))
	}()

	var fresh, retried []dueTick
	for _, e := range entries {
		t, err := s.prepare(ctx, e, now)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			s.postpone([]dueTick{t}, err)
		case e.hasFailed:
			retried = append(retried, t)
		default:
			fresh = append(fresh, t)
		}
	}
	if err := s.commitTicks(ctx, fresh); err != nil {
		if s.producer == nil || (len(fresh) > 1 && errors.Is(err, errTooLargeForLink)) { // the next step takes fewer
			return err
		}
		retried = append(fresh, retried...)
	}
	// One record that fails takes the whole transaction with it, so each partition now gets its own.
	for _, ticks := range s.byPartition(ctx, retried) {
		if err := s.commitOrPostpone(ctx, ticks); err != nil {
			return err
		}
	}
	return nil
}

// takeDue takes the entries for one step out of the heap.
func (s *Scheduler) takeDue(now int64) []*entry {
	var entries []*entry
	room := s.txnSize.Limit()
	for size := 0; s.table.due.next() <= now && len(entries) < maxTicksPerStep && size < maxBytesPerStep; {
		room -= s.table.due[0].tickBytes()
		if room < 0 && len(entries) > 0 {
			break
		}
		e := heap.Pop(&s.table.due).(*entry)
		e.isPostponed = false
		entries = append(entries, e)
		size += len(e.definition)
	}
	return entries
}

// recordFraming is about what a record needs beside its job.
const recordFraming = 64

// tickBytes returns about what a tick adds to a transaction. The job is in its record, and again in the table.
func (e *entry) tickBytes() int {
	return 2 * (len(e.name) + len(e.definition) + recordFraming)
}

func (s *Scheduler) prepare(ctx context.Context, e *entry, now int64) (dueTick, error) {
	job := e.job()
	t := dueTick{entry: e, tick: e.schedule.latest(e.next, now)}
	t.record = job.record(source{s.name, s.topicID}, t.tick)
	var err error
	t.skipReason, err = s.probe.reasonToSkip(ctx, job, s.name, e.last, t.tick, now)
	return t, err
}

// commitTicks writes the records of ticks, and notes in the table that they are done, in one transaction.
func (s *Scheduler) commitTicks(ctx context.Context, ticks []dueTick) error {
	records := make([]stream.Record, 0, 2*len(ticks))
	for _, t := range ticks {
		if t.skipReason == "" {
			records = append(records, t.record)
		}
	}
	for _, t := range ticks {
		last := t.tick
		if t.skipReason != "" {
			last = t.entry.last
		}
		records = append(records, s.tableRecord(t.entry.name, encodeEntry(t.tick, last, t.entry.definition)))
	}
	err := s.commit(ctx, records)
	if !mayHaveWritten(err) {
		return err
	}
	for _, t := range ticks {
		s.drops.add(t.entry.missed(merged, t.tick-1))
		t.entry.logged = t.tick - 1
		if t.skipReason != "" {
			s.drops.add(skipOf(t.entry.name, t.entry.schedule, t.tick, t.skipReason))
		}
	}
	return err
}

// commitOrPostpone commits the ticks of one partition, and postpones those that fail. It returns an error only if the
// producer is gone.
func (s *Scheduler) commitOrPostpone(ctx context.Context, ticks []dueTick) error {
	err := s.commitTicks(ctx, ticks)
	if err == nil || s.producer == nil {
		return err
	}
	isFaultOfRecord := isAny(err, stream.ErrRecordTooLarge, stream.ErrInvalidRecord, stream.ErrUnsupported)
	if !isFaultOfRecord || len(ticks) == 1 {
		s.postpone(ticks, err)
		return nil
	}
	half := len(ticks) / 2
	if err := s.commitOrPostpone(ctx, ticks[:half]); err != nil {
		return err
	}
	return s.commitOrPostpone(ctx, ticks[half:])
}

// byPartition groups ticks by the partitions that their keys choose. A topic that cannot be described is one group.
func (s *Scheduler) byPartition(ctx context.Context, ticks []dueTick) [][]dueTick {
	partitioner := stream.KeyPartitioner()
	counts := map[string]int{}
	groups := map[stream.TopicPartition][]dueTick{}
	for _, t := range ticks {
		tp := stream.TopicPartition{Topic: t.record.Topic}
		if counts[tp.Topic] == 0 {
			counts[tp.Topic] = 1
			if topics, err := s.client.Admin().Topics(ctx, tp.Topic); err == nil {
				counts[tp.Topic] = topics[0].Partitions
			}
		}
		tp.Partition = partitioner.Partition(&t.record, counts[tp.Topic])
		groups[tp] = append(groups[tp], t)
	}
	return slices.Collect(maps.Values(groups))
}
