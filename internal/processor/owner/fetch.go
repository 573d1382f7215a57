package owner

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

const (
	inputPoll = 2000 // records
	// sharedPoll limits the polls of all shards together. A small record takes several times its bytes in memory.
	sharedPoll = 8 * inputPoll
	// inputBytes is how many bytes of records may wait for the records of other partitions. Beyond that, each partition may only
	// buffer its share of another inputBytes.
	inputBytes = 32 << 20
	// sweepInterval is how often the positions are moved past markers and aborted records.
	sweepInterval = 500 * time.Millisecond
)

// fetcher fills the inputs of a term. Only the loop uses it, without term.mu.
type fetcher struct {
	host       *host
	term       *term
	inputs     *inputs
	consumer   stream.Consumer // nil if there are no inputs
	pollBytes  int             // its MaxBytes
	swept      time.Time
	wasFull    bool          // the last poll
	fullAt     time.Time     // of the last poll that was full
	lostToDisk time.Duration // see diskwatch.Watch.Lost; when noteHolding last looked
	recordSize int           // the mean of the last poll
	holding    []stream.TopicPartition
	decoding   sync.WaitGroup // see decodeAhead
}

func newFetcher(ctx context.Context, t *term) (*fetcher, error) {
	f := &fetcher{host: t.host, term: t, inputs: t.inputs, recordSize: 1}
	if len(t.inputs.partitions) == 0 {
		return f, nil
	}
	t.inputs.findBacklog(ctx)

	// A partition that fails can lose records that are not synced, and then give their offsets to others. A cluster refuses this
	// setting, and shows only replicated records anyway.
	config := t.host.Source.PollConfig()
	f.pollBytes = config.MaxBytes
	config.Visibility = stream.Durable
	ctx = t.reader.Mark(ctx)
	consumer, err := t.host.Client.NewConsumer(ctx, config)
	if errors.Is(err, stream.ErrUnsupported) {
		config.Visibility = stream.HighWatermark
		consumer, err = t.host.Client.NewConsumer(ctx, config)
	}
	if err != nil {
		return nil, err
	}

	f.consumer = consumer
	err = consumer.Assign(namesOf(t.inputs.partitions)...)
	for _, p := range t.inputs.partitions {
		if err == nil {
			err = consumer.Seek(p.tp, p.fetched)
		}
	}
	if err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

func namesOf(partitions []*partition) (tps []stream.TopicPartition) {
	for _, p := range partitions {
		tps = append(tps, p.tp)
	}
	return tps
}

func (f *fetcher) close() {
	f.decoding.Wait()
	if f.consumer != nil {
		poll.Close(f.consumer)
	}
	f.host.Monitor.SetHeldInputs(nil)
}

// fetch does one thing towards a step of FetchEnds or Wait: it fetches ends, or polls, or waits.
func (f *fetcher) fetch(ctx context.Context, step watermark.Step) (err error) {
	if f.consumer == nil {
		f.term.requestCommit()
		return f.term.waker.During(ctx, func(ctx context.Context) error {
			chans.Sleep(ctx, f.until(step.WakeAt))
			return nil
		})
	}

	if err := f.fetchEnds(ctx, step); err != nil {
		return err
	}
	count := 0
	hasReached := f.checkGoals()
	if !hasReached {
		if count, err = f.pollOnce(ctx, f.pollWait(step)); err != nil {
			return err
		}
		hasReached = f.checkGoals()
	}
	f.noteHolding()
	f.inputs.merge.Recount()

	if time.Since(f.swept) >= sweepInterval {
		f.sweep()
	}
	mayCall := count > 0 || (hasReached && step.Ends.Wall != form.None)
	if mayCall && !sabotage.On(sabotage.LookupNotAwaited) {
		return f.host.Shared.Monitor.AwaitLookups(ctx)
	}
	return nil
}

func (f *fetcher) until(wall int64) time.Duration {
	left := min(wall, form.Farthest) - f.host.Wall()
	return time.Duration(min(max(left, 1), poll.LongestWait.Milliseconds())) * time.Millisecond
}

// pollWait returns how long the next poll may wait. The time is short while a position may move without a record.
func (f *fetcher) pollWait(step watermark.Step) time.Duration {
	wait := f.until(step.WakeAt)
	if step.Action == watermark.FetchEnds {
		wait = poll.LongestCheck
	}
	if f.inputs.needsSweep {
		wait = min(wait, sweepInterval)
	}
	for _, p := range f.inputs.partitions {
		if !p.goalSince.IsZero() && p.isStarved() {
			wait = min(wait, max(time.Since(p.goalSince), poll.FirstWait), poll.LongestCheck)
		} else if p.failure != nil {
			wait = min(wait, poll.LongestCheck)
		}
	}
	return wait
}

// pollOnce adds some records to the inputs, and returns their number.
func (f *fetcher) pollOnce(ctx context.Context, wait time.Duration) (int, error) {
	f.pauseFullPartitions()
	if !f.wasFull && f.inputs.earliest() == nil { // behind a backlog, larger transactions are cheaper
		f.term.requestCommit()
	}
	limit := min(inputPoll, f.host.Source.Budget.Share(sharedPoll))
	isTight := f.inputs.bytes > f.maxBytes()
	if isTight {
		limit = min(max(f.share()/f.recordSize, 1), limit)
	}
	var polled []stream.Record
	err := f.term.waker.During(ctx, func(ctx context.Context) (err error) {
		polled, err = poll.For(ctx, f.consumer, limit, wait)
		return err
	})
	f.wasFull = false
	if err != nil {
		return 0, f.handlePollError(ctx, err)
	}
	if len(polled) == 0 {
		return 0, nil
	}

	if isTight && f.host.IsRemote { // each record would keep a whole response in memory
		for i := range polled {
			cloneContent(&polled[i])
		}
	}
	before := f.inputs.bytes
	if err := f.add(polled); err != nil {
		return 0, err
	}
	added := f.inputs.bytes - before
	f.recordSize = added / len(polled)
	if f.wasFull = len(polled) == limit || added >= f.pollBytes/2; f.wasFull {
		f.fullAt = time.Now()
	}
	return len(polled), nil
}

// maxBytes is the shard's part of inputBytes.
func (f *fetcher) maxBytes() int { return f.host.Source.Budget.Share(inputBytes) }

// share is a partition's part of maxBytes.
func (f *fetcher) share() int { return f.maxBytes() / len(f.inputs.partitions) }

// add lets the records of a poll wait in their partitions.
func (f *fetcher) add(polled []stream.Record) error {
	f.inputs.merge.Round++
	wall := f.host.Wall()
	records := make([]record, len(polled))
	var p *partition
	for i := range polled {
		r := &polled[i]
		if tp := (stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}); p == nil || p.tp != tp {
			p = f.inputs.byName[tp]
			p.failure = nil
		}
		switch {
		case r.Offset < p.position.Offset:
			return fmt.Errorf("%w: %s has lost records that were handled, and has others from offset %d on; the next call of Run "+
				"continues at offset %d, without the records between", fault.ErrPosition, p.tp, r.Offset, p.position.Offset)
		case r.Offset < p.fetched:
			return fmt.Errorf("%s has gone back from offset %d to %d: %w", p.tp, p.fetched, r.Offset, stream.ErrOffsetOutOfRange)
		}
		records[i] = record{Record: r, partition: p, merged: watermark.Record{Timestamp: form.Millis(r.Timestamp), Round: f.inputs.merge.Round}}
		f.inputs.add(&records[i], wall)
	}
	f.decodeAhead(records)
	return nil
}

// handlePollError handles the error of a poll. It returns nil if the term can continue.
func (f *fetcher) handlePollError(ctx context.Context, err error) error {
	failed, isOfPartition := errors.AsType[*stream.PartitionError](err)
	switch {
	case isOfPartition && errors.Is(err, stream.ErrOffsetOutOfRange):
		return f.host.errOutOfRange(ctx, failed.TopicPartition, f.inputs.byName[failed.TopicPartition].position.Offset)
	case ctx.Err() != nil || !fault.IsOutage(err):
		return err
	case isOfPartition:
		f.inputs.byName[failed.TopicPartition].fail(failed.Err)
	default:
		f.host.Logger.Warn("processor cannot read its input for now", "error", err)
		f.term.restartIdle()
		chans.Sleep(ctx, poll.LongestCheck)
	}
	return nil
}

// pauseFullPartitions stops the partitions that are ahead of the others from filling the memory. It pauses only when it must, since a
// cluster's consumer then drops what it has fetched.
func (f *fetcher) pauseFullPartitions() {
	share := f.share()
	for _, p := range f.inputs.partitions {
		switch {
		case !p.isPaused && p.bytes > share && f.inputs.bytes > f.maxBytes():
			p.isPaused = true
			f.consumer.Pause(p.tp)
			f.inputs.showFirst(p)
		case p.isPaused && p.bytes <= share/2:
			p.isPaused = false
			f.consumer.Resume(p.tp)
		}
	}
}

// sweep moves the positions past markers and aborted records. Otherwise a cluster that removes those would seem to have removed input.
func (f *fetcher) sweep() {
	f.swept = time.Now()
	var empty []*partition
	hasMoved := false
	for _, p := range f.inputs.partitions {
		if p.first == nil && p.failure == nil {
			f.updateFetched(p)
			empty = append(empty, p)
		}
	}

	f.term.mu.Lock()
	defer f.term.mu.Unlock()
	for _, p := range empty {
		if p.fetched > p.position.Offset {
			f.inputs.move(p, p.fetched)
			hasMoved = true
		}
	}
	if hasMoved {
		f.term.noteWork()
	}
	f.inputs.needsSweep = false
}
