package processor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

const (
	inputPoll = 2000 // records
	// inputBytes is how many bytes of records may wait for the records of other partitions. Beyond that, each partition may only
	// buffer its share of another inputBytes.
	inputBytes = 32 << 20
	// patience is how long the records of other partitions wait for a partition that is behind its end and yields nothing. After
	// that they are handled, and the slow partition holds only the clock. It is longer than the time after which an engine syncs
	// a record.
	patience = 2 * time.Second
	// holdWarning is how long a partition holds the clock before that is logged.
	holdWarning = 10 * time.Second
	// sweepInterval is how often the positions are moved past markers and aborted records.
	sweepInterval = 500 * time.Millisecond
)

// demand is what the loop needs before it can continue.
type demand struct {
	// ends is what each partition without a record must have been checked for, if needsEnds is set.
	ends      stamp
	needsEnds bool
	// wakeAt is the wall time at which something falls due without a record, or form.Never.
	wakeAt int64
}

// fetcher fills the inputs of a term. Only the loop uses it, without term.mu.
type fetcher struct {
	*term
	consumer   stream.Consumer // nil if there are no inputs
	swept      time.Time
	hasRead    bool      // since the last sweep
	wasFull    bool      // the last poll
	fullAt     time.Time // of the last poll that was full
	recordSize int       // the mean of the last poll
	holding    []stream.TopicPartition
}

func (t *term) newFetcher(ctx context.Context) (*fetcher, error) {
	f := &fetcher{term: t, hasRead: true, recordSize: 1}
	if len(t.inputs.partitions) == 0 {
		return f, nil
	}

	// A partition that fails can lose records that are not synced, and then give their offsets to others. A cluster refuses this
	// setting, and shows only replicated records anyway.
	config := readerConfig()
	config.Visibility = stream.Durable
	ctx = t.reader.Mark(ctx)
	consumer, err := t.client.NewConsumer(ctx, config)
	if errors.Is(err, stream.ErrUnsupported) {
		consumer, err = t.client.NewConsumer(ctx, readerConfig())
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
	if f.consumer != nil {
		closeClient(f.consumer)
	}
	f.publish(func(s *status) { s.heldInputs = nil })
}

// fetch does one thing towards a demand: it fetches ends, or polls, or waits.
func (f *fetcher) fetch(ctx context.Context, d demand) (err error) {
	if f.consumer == nil {
		f.requestCommit()
		return f.waker.during(ctx, func(ctx context.Context) error {
			chans.Sleep(ctx, f.until(d.wakeAt))
			return nil
		})
	}

	if err := f.fetchEnds(ctx, d); err != nil {
		return err
	}
	count := 0
	hasReached := f.checkGoals()
	if !hasReached {
		if count, err = f.poll(ctx, f.pollWait(d)); err != nil {
			return err
		}
		hasReached = f.checkGoals()
	}
	f.noteHolding()
	f.inputs.sumUp()

	if time.Since(f.swept) >= sweepInterval {
		f.sweep()
	}
	mayCall := count > 0 || hasReached && d.ends.wall != form.None
	if mayCall && f.lookups != nil && !sabotage.On(sabotage.LookupNotAwaited) {
		return f.lookups.await(ctx)
	}
	return nil
}

func (f *fetcher) until(wall int64) time.Duration {
	left := min(wall, farthest) - f.wall()
	return time.Duration(min(max(left, 1), longestWait.Milliseconds())) * time.Millisecond
}

// partitionsToCheck returns the partitions whose ends should be fetched. retried has the holding or failed partitions that are due for
// another try. If the demand needs the end of an empty partition, others has all healthy partitions without a goal, since each would
// otherwise need a request of its own when it runs empty.
func (f *fetcher) partitionsToCheck(d demand) (retried, others []*partition) {
	isNeeded := false
	for _, p := range f.inputs.partitions {
		isOld := p.checked.round < d.ends.round || p.checked.wall < d.ends.wall
		switch {
		case !p.goalSince.IsZero():
			if p.isHolding && !time.Now().Before(p.retryAt) { // it may have lost records that were not synced, and then end earlier
				retried = append(retried, p)
			}
		case p.failure == nil:
			others = append(others, p)
			isNeeded = isNeeded || d.needsEnds && p.first == nil && isOld
		case !time.Now().Before(p.retryAt):
			retried = append(retried, p)
		}
	}
	if !isNeeded {
		others = nil
	}
	return retried, others
}

// fetchEnds fetches the end offsets of the partitions that need them, and makes each end the partition's goal.
func (f *fetcher) fetchEnds(ctx context.Context, d demand) (err error) {
	retried, others := f.partitionsToCheck(d)
	asked := append(retried, others...)
	if len(asked) == 0 {
		return nil
	}

	// An engine knows the end of a partition that is offline. A cluster fails the whole request for one, and only after a long time. So
	// there the first request has a limit, and the next leaves such partitions out.
	at := stamp{f.inputs.round, f.wall()}
	limited, cancel := ctx, func() {}
	if len(retried) > 0 || !f.isRemote {
		asked, err = f.withoutOffline(ctx, asked)
	} else {
		limited, cancel = context.WithTimeoutCause(ctx, patience, stream.ErrTimeout)
	}
	defer cancel()
	var ends stream.Offsets
	if err == nil && len(asked) > 0 {
		ends, err = f.admin.EndOffsets(limited, namesOf(asked)...)
	}
	if err != nil && limited.Err() != nil {
		err = context.Cause(limited)
	}
	if err != nil && (ctx.Err() != nil || !isOutage(err)) {
		return err
	}

	for _, p := range asked {
		if err != nil {
			p.fail(err)
			continue
		}
		if !p.goalSince.IsZero() {
			p.goalOffset = min(p.goalOffset, ends[p.tp].Offset)
			p.retryAt = time.Now().Add(longestCheck)
			continue
		}
		p.goal = at
		p.goalOffset = ends[p.tp].Offset
		p.goalSince = time.Now()
		if p.failure != nil && !p.isPaused {
			f.consumer.Resume(p.tp)
		}
	}
	return nil
}

// isOutage reports whether an error of a partition passes by itself or after a repair, with the same records at the same offsets.
func isOutage(err error) bool {
	return stream.IsRetriable(err) && !errors.Is(err, stream.ErrUnknownTopic) || errors.Is(err, stream.ErrCorrupt)
}

// withoutOffline fails the partitions that are offline, and returns the others.
func (f *fetcher) withoutOffline(ctx context.Context, partitions []*partition) ([]*partition, error) {
	all, err := f.admin.Health(ctx, namesOf(partitions)...)
	if err != nil {
		return partitions, err
	}
	var online []*partition
	for _, health := range all {
		p := f.inputs.byName[health.TopicPartition]
		if health.State == stream.PartitionFailed {
			p.fail(errors.Join(stream.ErrPartitionFailed, health.Err))
		} else {
			online = append(online, p)
		}
	}
	return online, nil
}

func (p *partition) fail(err error) {
	if p.failure == nil {
		p.failingSince = time.Now()
	}
	p.failure = err
	p.retryAt = time.Now().Add(longestCheck)
	p.goalSince = time.Time{}
}

// checkGoals reports whether a partition has reached its goal.
func (f *fetcher) checkGoals() (hasReached bool) {
	for _, p := range f.inputs.partitions {
		if p.goalSince.IsZero() {
			continue
		}
		if p.fetched < p.goalOffset && p.first == nil {
			f.updateFetched(p)
		}
		if p.fetched >= p.goalOffset {
			p.checked = p.goal
			p.goalSince = time.Time{}
			p.failure = nil
			hasReached = true
		}
	}
	return hasReached
}

func (f *fetcher) updateFetched(p *partition) {
	if position, err := f.consumer.Position(p.tp); err == nil { // a poll reports the error
		p.fetched = max(p.fetched, position)
	}
}

// pollWait returns how long the next poll may wait. The time is short while a position may move without a record.
func (f *fetcher) pollWait(d demand) time.Duration {
	wait := f.until(d.wakeAt)
	if d.needsEnds {
		wait = longestCheck
	}
	if f.hasRead {
		wait = min(wait, sweepInterval)
	}
	for _, p := range f.inputs.partitions {
		if !p.goalSince.IsZero() && p.first == nil {
			wait = min(wait, max(time.Since(p.goalSince), firstWait), longestCheck)
		} else if p.failure != nil {
			wait = min(wait, longestCheck)
		}
	}
	return wait
}

// poll adds some records to the inputs, and returns their number.
func (f *fetcher) poll(ctx context.Context, wait time.Duration) (int, error) {
	f.pauseFullPartitions()
	if !f.wasFull && f.inputs.earliest() == nil { // behind a backlog, larger transactions are cheaper
		f.requestCommit()
	}
	limit := inputPoll
	isTight := f.inputs.bytes > inputBytes
	if isTight {
		limit = min(max(f.share()/f.recordSize, 1), inputPoll)
	}
	var polled []stream.Record
	err := f.waker.during(ctx, func(ctx context.Context) (err error) {
		polled, err = pollFor(ctx, f.consumer, limit, wait)
		return err
	})
	f.wasFull = false
	if err != nil {
		return 0, f.handlePollError(ctx, err)
	}
	if len(polled) == 0 {
		return 0, nil
	}

	if isTight && f.isRemote { // each record would keep a whole response in memory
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
	f.hasRead = true
	if f.wasFull = len(polled) == limit || added >= pollBytes/2; f.wasFull {
		f.fullAt = time.Now()
	}
	return len(polled), nil
}

// share is a partition's part of inputBytes.
func (f *fetcher) share() int { return inputBytes / len(f.inputs.partitions) }

// add lets the records of a poll wait in their partitions.
func (f *fetcher) add(polled []stream.Record) error {
	f.inputs.round++
	wall := f.wall()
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
				"goes on at offset %d, without the records between", ErrPosition, p.tp, r.Offset, p.position.Offset)
		case r.Offset < p.fetched:
			return fmt.Errorf("%s has gone back from offset %d to %d: %w", p.tp, p.fetched, r.Offset, stream.ErrOffsetOutOfRange)
		}
		records[i] = record{Record: r, partition: p, round: f.inputs.round}
		f.inputs.add(&records[i], wall)
	}
	return nil
}

// handlePollError handles the error of a poll. It returns nil if the term can continue.
func (f *fetcher) handlePollError(ctx context.Context, err error) error {
	failed, isOfPartition := errors.AsType[*stream.PartitionError](err)
	switch {
	case isOfPartition && errors.Is(err, stream.ErrOffsetOutOfRange):
		return f.errOutOfRange(ctx, failed.TopicPartition, f.inputs.byName[failed.TopicPartition].position.Offset)
	case ctx.Err() != nil || !isOutage(err):
		return err
	case isOfPartition:
		f.inputs.byName[failed.TopicPartition].fail(failed.Err)
	default:
		f.logger.Warn("processor cannot read its input for now", "error", err)
		f.clockStartsWatching()
		chans.Sleep(ctx, longestCheck)
	}
	return nil
}

// pauseFullPartitions stops the partitions that are ahead of the others from filling the memory. It pauses only when it must, since a
// cluster's consumer then drops what it has fetched.
func (f *fetcher) pauseFullPartitions() {
	share := f.share()
	for _, p := range f.inputs.partitions {
		switch {
		case !p.isPaused && p.bytes > share && f.inputs.bytes > inputBytes:
			p.isPaused = true
			f.consumer.Pause(p.tp)
		case p.isPaused && p.bytes <= share/2:
			p.isPaused = false
			f.consumer.Resume(p.tp)
		}
	}
}

// noteHolding finds the partitions that hold the clock, and names them.
func (f *fetcher) noteHolding() {
	var holding []stream.TopicPartition
	for _, p := range f.inputs.partitions {
		since, reason := p.goalSince, "it is behind an open transaction, or its records do not arrive"
		if p.failure != nil {
			since, reason = p.failingSince, p.failure.Error()
			f.clockStartsWatching()
		}
		// While polls are full, a partition may only be waiting for its turn.
		isOverdue := !since.IsZero() && time.Since(since) >= patience && (p.isHolding || time.Since(f.fullAt) >= patience)
		p.isHolding = p.first == nil && (p.failure != nil || isOverdue)
		if !p.isHolding {
			p.isReported = false
			continue
		}
		holding = append(holding, p.tp)
		if !p.isReported && time.Since(since) >= holdWarning {
			p.isReported = true
			f.logger.Warn("a partition holds the processor's clock", "partition", p.tp, "offset", p.fetched, "reason", reason)
		}
	}
	if !slices.Equal(holding, f.holding) {
		f.holding = holding
		f.publish(func(s *status) { s.heldInputs = holding })
	}
}

func (f *fetcher) clockStartsWatching() {
	f.term.mu.Lock()
	defer f.term.mu.Unlock()
	f.clock.watching = f.wall()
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
		f.noteWork()
	}
	f.hasRead = f.inputs.earliest() != nil
}
