package cluster

import (
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

const forever = time.Duration(math.MaxInt64)

// pollCall is the state of one poll.
type pollCall struct {
	max    int
	wait   time.Duration // for the first record
	linger time.Duration // for further ones
	inLoop bool          // the records count as unfinished until the next poll
	// onTake, if set, sees the records before an interceptor can change them. The consumer's lock is held.
	onTake func([]stream.Record)

	records []stream.Record
	first   time.Time // when a record was first available
	changed <-chan struct{}
}

func pollLimit(n int) int {
	if n < 1 {
		return 500
	}
	return min(n, 10_000)
}

func (c *consumer) Poll(ctx context.Context, max int) ([]stream.Record, error) {
	return c.poll(ctx, pollCall{max: pollLimit(max), wait: c.cfg.MaxWait})
}

func (c *consumer) PollInto(ctx context.Context, dst []stream.Record) (int, error) {
	rs, err := c.poll(ctx, pollCall{max: len(dst), wait: c.cfg.MaxWait, records: dst[:0]})
	return len(rs), err
}

func (c *consumer) Records(ctx context.Context) iter.Seq2[stream.Record, error] {
	return func(yield func(stream.Record, error) bool) {
		var one [1]stream.Record
		c.loop(ctx, pollCall{max: 1, records: one[:0]}, func(rs []stream.Record, err error) bool {
			if err != nil {
				return yield(stream.Record{}, err)
			}
			return yield(rs[0], nil)
		})
	}
}

func (c *consumer) Batches(ctx context.Context, max int, wait time.Duration) iter.Seq2[[]stream.Record, error] {
	if c.cfg.Borrow {
		wait = 0
	}
	return func(yield func([]stream.Record, error) bool) {
		c.loop(ctx, pollCall{max: pollLimit(max), linger: wait}, yield)
	}
}

func (c *consumer) loop(ctx context.Context, call pollCall, yield func([]stream.Record, error) bool) {
	call.wait, call.inLoop = forever, true
	for {
		rs, err := c.poll(ctx, call)
		last := err != nil && (ctx.Err() != nil || kafka.IsFatal(err) || isAny(err, kafka.ErrNoSubscription, errNestedPoll))
		if last && ctx.Err() != nil {
			err = ctx.Err()
		}
		if !yield(rs, err) || last {
			return
		}
		if err != nil {
			sleep(ctx, retryInterval)
		}
	}
}

var errNestedPoll = fmt.Errorf("a callback cannot poll: %w", kafka.ErrUnsupported)

func (c *consumer) poll(ctx context.Context, call pollCall) ([]stream.Record, error) {
	if c.callback.isCurrent() || c.commits.runner.isCurrent() {
		return nil, errNestedPoll
	}
	c.beginPoll()
	defer c.endPoll()
	for start := time.Now(); ; {
		if err := c.withTurn(ctx, func() error { return c.pollOnce(ctx, &call) }); err != nil {
			return nil, err
		}
		left := max(call.wait, 0) - time.Since(start)
		if len(call.records) > 0 || left <= 0 || call.max == 0 {
			return call.records, nil
		}
		if !call.first.IsZero() {
			left = call.linger - time.Since(call.first)
		}
		awaitFor(ctx, call.changed, min(left, retryInterval))
	}
}

func (c *consumer) beginPoll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.polls++
	for _, pc := range c.mu.unfinished {
		pc.unfinished = -1
	}
	c.mu.unfinished = c.mu.unfinished[:0]
}

func (c *consumer) endPoll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.polls--
	c.mu.lastPoll = time.Now()
}

// checkPollable returns why a poll cannot go on; mu is held.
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
	call.changed = c.mu.changed.next()
	for _, step := range [...]func(context.Context) error{
		c.notifyLost, c.followTopics, c.commitIfDue, c.pollCoordinator, c.initPositions,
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
	if len(c.mu.ready) == 0 || len(call.records) == 0 && call.max > 0 {
		c.startFetches()
	}
	if rs := call.records; len(rs) > 0 {
		if call.onTake != nil {
			call.onTake(rs)
		}
		for _, i := range c.cfg.Interceptors {
			c.callApplication(func() { i.OnConsume(rs) })
		}
	}
	return nil
}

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
			if records, bytes = records+1, bytes+len(r.Key)+len(r.Value); records >= call.max || bytes >= c.cfg.MaxBytes {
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
	for bytes := 0; len(c.mu.ready) > 0 && len(call.records) < call.max; {
		pc := c.mu.ready[0]
		r := pc.buffered[0]
		if bytes += len(r.Key) + len(r.Value); bytes > c.cfg.MaxBytes && len(call.records) > 0 {
			return
		}
		if call.inLoop && pc.unfinished < 0 {
			pc.unfinished, c.mu.unfinished = r.Offset, append(c.mu.unfinished, pc)
		}
		call.records = append(call.records, toRecord(r))
		pc.buffered, pc.position, pc.epoch = pc.buffered[1:], r.Offset+1, r.LeaderEpoch
		c.mu.lastPartition, c.mu.lastOffset = pc.tp, r.Offset
		if len(pc.buffered) == 0 {
			pc.buffered, pc.position, c.mu.ready = nil, pc.next, c.mu.ready[1:]
		}
	}
}

func toRecord(k *kgo.Record) stream.Record {
	r := stream.Record{
		Topic: k.Topic, Partition: k.Partition, Key: k.Key, Value: k.Value, Timestamp: k.Timestamp, Offset: k.Offset,
		LeaderEpoch: k.LeaderEpoch,
	}
	for _, h := range k.Headers {
		r.Headers = append(r.Headers, stream.Header(h))
	}
	return r
}
