package cluster

import (
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

const forever = time.Duration(math.MaxInt64)

// pollCall is the state of one poll.
type pollCall struct {
	max    int
	wait   time.Duration // for the first record
	linger time.Duration // for further ones
	inLoop bool          // the poll is that of Records or Batches
	// onTake, if set, sees the records before an interceptor can change them. The consumer's lock is held.
	onTake func([]stream.Record)

	records []stream.Record
	first   time.Time // when a record was first available
	changed <-chan struct{}
}

func (c *consumer) Poll(ctx context.Context, max int) ([]stream.Record, error) {
	ctx = usercode.OrBackground(ctx)
	ctx, wait, cancel := client.RelaxPoll(ctx, c.config.MaxWait)
	defer cancel()
	return c.poll(ctx, pollCall{max: client.PollLimit(max), wait: wait})
}

func (c *consumer) PollInto(ctx context.Context, dst []stream.Record) (int, error) {
	ctx = usercode.OrBackground(ctx)
	rs, err := c.poll(ctx, pollCall{max: len(dst), wait: c.config.MaxWait, records: dst[:0]})
	return len(rs), err
}

func (c *consumer) Records(ctx context.Context) iter.Seq2[stream.Record, error] {
	ctx = usercode.OrBackground(ctx)
	return func(yield func(stream.Record, error) bool) {
		var one [1]stream.Record
		c.loop(ctx, pollCall{max: 1, records: one[:0]}, func(rs []stream.Record, err error) bool {
			if err != nil {
				return yield(stream.Record{}, err)
			}
			r := rs[0]
			clear(rs) // it would keep its whole response in memory while the loop is idle
			return yield(r, nil)
		})
	}
}

func (c *consumer) Batches(ctx context.Context, max int, wait time.Duration) iter.Seq2[[]stream.Record, error] {
	ctx = usercode.OrBackground(ctx)

	// As on the engine, a consumer that borrows does not wait for a batch to fill.
	if c.config.Borrow {
		wait = 0
	}
	return func(yield func([]stream.Record, error) bool) {
		c.loop(ctx, pollCall{max: client.PollLimit(max), linger: wait}, yield)
	}
}

// loop polls repeatedly for Records and Batches. It yields errors too, and continues after an error unless that is permanent or ctx
// has ended.
func (c *consumer) loop(ctx context.Context, call pollCall, yield func([]stream.Record, error) bool) {
	call.wait = forever
	call.inLoop = true
	for {
		rs, err := c.poll(ctx, call)
		permanent := kafka.IsFatal(err) || isAny(err, kafka.ErrNoSubscription, errNestedPoll)
		last := err != nil && (permanent || ctx.Err() != nil)
		if last && ctx.Err() != nil {
			err = ctx.Err()
		}
		if !yield(rs, err) || last {
			return
		}
		if err != nil {
			chans.Sleep(ctx, retryInterval)
		}
	}
}

var errNestedPoll = fmt.Errorf("a callback cannot poll: %w", kafka.ErrUnsupported)

// poll alternates between pollOnce and waiting. It waits without the turn, so that other goroutines can change the
// subscription or close the consumer.
func (c *consumer) poll(ctx context.Context, call pollCall) ([]stream.Record, error) {
	if c.callback.IsCurrent() || c.callbacks.IsCurrent() {
		return nil, errNestedPoll
	}
	c.beginPoll()
	defer c.endPoll()
	for start := time.Now(); ; {
		if turn, err := c.awaitTurn(ctx, call.wait-time.Since(start)); !turn {
			return nil, err
		}
		if err := c.finishTurn(func() error { return c.pollOnce(ctx, &call) }); err != nil {
			return nil, err
		}
		left := max(call.wait, 0) - time.Since(start)
		if len(call.records) > 0 || left <= 0 || call.max == 0 {
			return call.records, nil
		}
		if !call.first.IsZero() {
			left = call.linger - time.Since(call.first)
		}

		// Automatic commits and looks at the metadata fall due without a signal, so the wait is short.
		chans.SleepUnless(ctx, min(left, retryInterval), call.changed)
	}
}

// awaitTurn acquires the turn for a poll. After limit it gives up without an error if the holder is in a callback.
func (c *consumer) awaitTurn(ctx context.Context, limit time.Duration) (bool, error) {
	for !c.turn.TryLock() {
		select {
		case c.turn <- struct{}{}:
			return true, nil
		case <-ctx.Done():
			return false, kafka.ContextError(ctx)
		case <-c.ended:
			return false, kafka.ErrClosed
		case <-time.After(max(limit, time.Millisecond)):
			if c.callback.IsSet() {
				return false, nil
			}
			limit = retryInterval
		}
	}
	return true, nil
}

// beginPoll marks the records of the last poll as finished, so that automatic commits may cover them.
func (c *consumer) beginPoll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.polls++
	for _, pc := range c.mu.unfinished {
		pc.unfinished = -1
		c.commitEarlyIfDue(pc)
	}
	c.mu.unfinished = c.mu.unfinished[:0]
	c.mu.crashed = false
}

// endPoll starts the MaxPollInterval.
func (c *consumer) endPoll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.polls--
	c.mu.lastPoll = time.Now()
}

// checkPollable returns the error that ends a poll, or nil. It takes a reported failure off the queue. mu is held.
func (c *consumer) checkPollable(ctx context.Context) error {
	switch {
	case c.mu.closing:
		return kafka.ErrClosed
	case ctx.Err() != nil:
		return ctx.Err()
	case c.mu.fenced != nil:
		return c.mu.fenced
	case c.mu.subscription == nil:
		return kafka.ErrNoSubscription
	case len(c.mu.failures) > 0:
		err := c.mu.failures[0]
		c.mu.failures = c.mu.failures[1:]
		return err
	}
	return nil
}

// pollOnce does the work that is due, and takes records if there are enough; turn and mu are held.
func (c *consumer) pollOnce(ctx context.Context, call *pollCall) error {
	call.changed = c.mu.changed.Next()
	for _, step := range [...]func(context.Context) error{
		c.notifyLost, c.followTopics, c.commitIfDue, c.keepOffsets, c.pollCoordinator, c.initPositions,
	} {
		if err := step(ctx); err != nil {
			return err
		}
		if err := c.checkPollable(ctx); err != nil { // each step may release mu
			return err
		}
	}
	if c.hasEnough(call) {
		c.take(call)
	}

	// Fetch ahead only when the buffers are empty or too short for a batch, which bounds their memory.
	if len(c.mu.ready) == 0 || (len(call.records) == 0 && call.max > 0) {
		c.startFetches()
	}
	if rs := call.records; len(rs) > 0 {
		if call.onTake != nil {
			call.onTake(rs)
		}
		spans := func() client.Spans { return client.SpansOf(rs, internals.Locate) }
		for _, i := range c.config.Interceptors {
			c.callApplication(spans, func() { i.OnConsume(rs) })
		}
	}
	return nil
}

// hasEnough reports whether a poll should return now: it has a record, and is full or has lingered long enough; mu is
// held.
func (c *consumer) hasEnough(call *pollCall) bool {
	if len(c.mu.ready) == 0 || call.linger <= 0 {
		call.first = time.Time{}
		return len(c.mu.ready) > 0
	}
	if call.first.IsZero() {
		call.first = time.Now()
	}

	records, bytes := 0, 0
	for _, pc := range c.mu.ready {
		for _, r := range pc.buffered {
			records++
			bytes += recordSize(r)
			if records >= call.max || bytes >= c.config.MaxBytes {
				return true
			}
		}
	}
	return time.Since(call.first) >= call.linger
}

// take moves buffered records to call, and the positions past them.
func (c *consumer) take(call *pollCall) {
	if call.records == nil {
		call.records = make([]stream.Record, 0, min(call.max, len(c.mu.ready[0].buffered)))
	}
	c.mu.hasPolled = !call.inLoop
	for bytes := 0; len(c.mu.ready) > 0 && len(call.records) < call.max; {
		pc := c.mu.ready[0]
		r := pc.buffered[0]
		bytes += recordSize(r)

		// The first record is returned whatever its size, or a large one would stop the partition.
		if bytes > c.config.MaxBytes && len(call.records) > 0 {
			return
		}
		c.markUnfinished(pc, r.Offset)
		if pc.isAtOldest {
			pc.isAtOldest = false
			c.mu.oldStarts.Check(c.client.options.Logger, c.config.Group, pc.tp, r.Timestamp, time.Now())
		}
		call.records = append(call.records, withoutOrigin(toRecord(r)))
		pc.buffered[0] = nil
		pc.buffered = pc.buffered[1:]
		pc.position = r.Offset + 1
		pc.delivered, pc.covered = pc.position, pc.position
		pc.epoch = r.LeaderEpoch
		c.mu.lastPartition = pc.tp
		c.mu.lastOffset = r.Offset
		if len(pc.buffered) == 0 {
			// The position also passes the markers and aborted records after the last record.
			pc.buffered = nil
			pc.position = pc.next
			pc.epoch = pc.nextEpoch
			c.mu.ready = c.mu.ready[1:]
		}
	}
}

// recordSize returns what a record counts towards MaxBytes.
func recordSize(r *kgo.Record) int {
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += kafka.HeaderSize(stream.Header(h))
	}
	return size
}

// withoutOrigin removes the header that a move has added. toRecord keeps it, since a queue needs it for its jobs' tokens.
func withoutOrigin(r stream.Record) stream.Record {
	_, r.Headers = identity.CutOrigin(r.Headers, r.Offset)
	return r
}

// toRecord converts a fetched record. It shares the bytes of the response.
func toRecord(k *kgo.Record) stream.Record {
	r := stream.Record{
		Topic: k.Topic, Partition: k.Partition, Key: k.Key, Value: k.Value, Timestamp: k.Timestamp, Offset: k.Offset,
		LeaderEpoch: k.LeaderEpoch,
	}
	r.Headers = slices.Grow(r.Headers, len(k.Headers))
	for _, h := range k.Headers {
		r.Headers = append(r.Headers, stream.Header(h))
	}
	return r
}
