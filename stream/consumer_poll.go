package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

func (c *consumer) Poll(ctx context.Context, max int) ([]Record, error) {
	ctx = usercode.OrBackground(ctx)
	return c.pollSlice(ctx, max, false)
}

// pollSlice implements Poll. With inLoop it waits as pollInLoop does.
func (c *consumer) pollSlice(ctx context.Context, max int, inLoop bool) ([]Record, error) {
	if began, err := c.beginPoll(ctx, inLoop); !began {
		return nil, err
	}
	defer c.endPoll()
	buf := pollBuffer{limit: client.PollLimit(max)}
	defer c.recycle(&buf)
	n, err := c.pollInto(ctx, &buf, inLoop)
	if n == 0 {
		return []Record{}, err
	}
	if c.c.Borrow || c.c.Reuse {
		return buf.records[:n:n], err
	}
	rs := slices.Clone(buf.records[:n])
	clear(buf.records) // keep no reference to the caller's records
	return rs, err
}

func (c *consumer) PollInto(ctx context.Context, dst []Record) (int, error) {
	ctx = usercode.OrBackground(ctx)
	if began, err := c.beginPoll(ctx, false); !began {
		return 0, err
	}
	defer c.endPoll()
	return c.pollInto(ctx, &pollBuffer{records: dst[:0], limit: len(dst), isCallers: true}, false)
}

// beginPoll acquires c.polling. The lock is a channel, not a mutex, because it is held while waiting. Outside a loop, beginPoll
// gives up without an error if the holder is in a callback when MaxWait has passed.
func (c *consumer) beginPoll(ctx context.Context, inLoop bool) (began bool, err error) {
	if chans.IsClosed(c.closing) {
		return false, kafka.ErrClosed
	}
	if c.inCallback() {
		return false, fmt.Errorf("%w: a listener or interceptor must not poll", kafka.ErrRebalance)
	}
	if c.polling.TryLock() {
		return true, nil
	}
	c.queuedPolls.Add(1)
	defer c.queuedPolls.Add(-1)
	c.waiter.Wake() // the running poll may be in sleepWhileIdle
	var ticks <-chan time.Time
	if !inLoop {
		ticker := time.NewTicker(max(c.c.MaxWait, time.Millisecond))
		defer ticker.Stop()
		ticks = ticker.C
	}
	for {
		select {
		case c.polling <- struct{}{}:
			return true, nil
		case <-c.closing:
			return false, kafka.ErrClosed
		case <-ctx.Done():
			return false, ctx.Err()
		case <-ticks:
			if c.holderInCallback() {
				return false, nil
			}
		}
	}
}

// holderInCallback reports whether the holder of c.polling is running the application's code.
func (c *consumer) holderInCallback() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.activity.inCallback || c.inInterceptor.IsSet()
}

// endPoll releases c.polling. A poll that failed before it came to a due heartbeat does not count for MaxPollInterval,
// or such polls could hold partitions back for ever.
func (c *consumer) endPoll() {
	if c.c.Group != "" && (c.busySince.Load() == notBusy || !c.needsHeartbeat.Load()) {
		c.mu.Lock()
		c.recordPoll()
		c.mu.Unlock()
	}
	c.polling.Unlock()
}

// pollInto polls, runs the interceptors and advances the positions past the returned records.
func (c *consumer) pollInto(ctx context.Context, dst *pollBuffer, inLoop bool) (n int, err error) {
	for {
		if inLoop {
			n, err = c.pollInLoop(ctx, dst)
		} else {
			n, err = c.poll(ctx, dst, c.c.MaxWait)
		}
		if n == 0 || err != nil {
			return 0, err
		}
		c.interceptConsume(dst.records)
		if n = c.advancePositions(dst.records); n > 0 {
			return n, nil
		}
		dst.records = dst.records[:0]
	}
}

// advancePositions marks the fetched records as delivered and returns how many remain in rs. It drops those of
// partitions that were lost or repositioned while the interceptors ran.
func (c *consumer) advancePositions(rs []Record) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.armCommitTimer()
	c.mu.hasPolled = true
	at := 0
	for _, r := range c.runs {
		if r.n > 0 && c.isCurrentRun(r) {
			r.pc.advancePosition()
			c.mu.activity.lastPartition = r.pc
			if n < at {
				copy(rs[n:], rs[at:at+r.n])
			}
			n += r.n
		}
		at += r.n
	}
	return n
}

// loopWait returns how long each poll of Records, Batches and Process waits.
func (c *consumer) loopWait() time.Duration {
	if c.c.MaxWait < 0 { // the loop would spin
		return client.DefaultMaxWait
	}
	return c.c.MaxWait
}

// poll fills dst, waiting up to wait, as PollInto promises. c.polling is held.
func (c *consumer) poll(ctx context.Context, dst *pollBuffer, wait time.Duration) (int, error) {
	if err := c.lockToPoll(); err != nil {
		return 0, cmp.Or(ctx.Err(), err)
	}
	for _, pc := range c.mu.partitions {
		pc.pinned = false
		pc.processing = -1          // polling again means that the previous records are processed, even if ctx has ended
		if pc.next != pc.position { // an enclosing loop fetched ahead: read again what it has not yielded
			pc.moveTo(pc.position, pc.epoch)
			pc.seeks++
		}
		c.commitEarlyIfDue(pc)
		pc.closeBorrowed()
		pc.closeAtFileLimit()
	}
	c.closeUnassigned()
	c.mu.inBody, c.mu.crashed = false, false
	c.mu.hasPolled = false
	if c.c.Reuse {
		c.reuseArena()
	}
	c.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	c.room = c.c.MaxBytes
	if err := c.maybeAutoCommit(ctx); err != nil {
		return 0, err
	}
	if dst.limit == 0 {
		return 0, c.pollCoordinator(ctx)
	}
	if n, err := c.pollOnce(ctx, dst, wait < 0); n > 0 || (err != nil && !isTransient(err)) || wait < 0 {
		return n, err
	}
	return c.waitForRecords(ctx, dst, wait)
}

// pollOnce runs the due group steps and reads the available records. It reads less than MinBytes only if late is set.
func (c *consumer) pollOnce(ctx context.Context, dst *pollBuffer, late bool) (int, error) {
	c.e.b.Catalog.FollowWriterIfDue()
	if err := c.pollCoordinator(ctx); err != nil {
		return 0, err
	}
	var n int
	var err error
	if c.c.MinBytes <= 1 || late || c.hasMinBytes() {
		n, err = c.readPartitions(dst)
	}
	c.commitResetPositions(ctx)
	return n, err
}

// hasMinBytes reports whether MinBytes are available, or a poll has another reason not to wait.
func (c *consumer) hasMinBytes() bool {
	if c.lockToPoll() != nil {
		return true
	}
	defer c.mu.Unlock()
	if len(c.mu.partitions) == 0 {
		return true
	}
	sum := int64(0)
	for _, pc := range c.mu.partitions {
		if !pc.fetchable() {
			continue
		}
		n, err := c.bytesAvailable(pc)
		if err != nil || n >= int64(c.c.MinBytes) {
			return true
		}
		sum += n
	}
	return sum >= int64(c.c.MinBytes)
}

// isTransient reports whether err clears by itself: the metadata store has failed, or an open transaction holds the offset. A
// poll waits for such an error to clear as it waits for records.
func isTransient(err error) bool {
	return err != nil && (errors.Is(err, kafka.ErrMetaFailed) || errors.Is(err, kafka.ErrUnstableOffset))
}

// readPartitions adds the available records to dst, from the partitions in round-robin order, and returns their number.
func (c *consumer) readPartitions(dst *pollBuffer) (int, error) {
	if err := c.lockToPoll(); err != nil {
		return 0, err
	}
	defer c.mu.Unlock()
	if c.c.Group == "" {
		if err := c.refreshAssignment(false); err != nil {
			return 0, err
		}
	}
	partitions := c.mu.partitions
	if len(partitions) == 0 && c.mu.sub.empty() {
		return 0, kafka.ErrNoSubscription
	}
	n := 0
	var transientErr error // returned only if no other partition has records
	c.runs = c.runs[:0]
	for i := range partitions {
		k := (c.mu.nextPartition + i) % len(partitions)
		if !partitions[k].fetchable() {
			continue
		}
		m, err := c.readOrReset(partitions[k], dst, &c.room, n == 0)
		dst.records = dst.records[:len(dst.records)+m]
		if m > 0 {
			c.noteFetched(partitions[k], dst.records[len(dst.records)-m:])
		}
		n += m
		c.runs = append(c.runs, fetchedRun{partitions[k], partitions[k].seeks, m})
		if isTransient(err) && m == 0 {
			if !errors.Is(err, kafka.ErrUnstableOffset) {
				// An unstable offset is not reported: the partition just has no records yet.
				transientErr = err
			}
			continue
		}
		if err != nil && n == 0 {
			return 0, err
		}
		if err != nil || dst.isFull() || c.room <= 0 || (n > 0 && c.c.Borrow && partitions[k].handle.AtFileLimit()) {
			// The next poll starts at the next partition, so that a busy one cannot starve the others. After an error it
			// starts at the failed one, to report the error.
			c.mu.nextPartition = k + 1
			if err != nil {
				c.mu.nextPartition = k
			}
			break
		}
	}
	if len(dst.records) == 0 { // the poll may wait now
		c.recycleLocked(dst)
	}
	if n == 0 {
		c.noteCaughtUp()
		return 0, transientErr
	}
	return n, nil
}

// noteFetched looks at the records that a poll has read from a partition, before an interceptor can change them; c.mu is held.
func (c *consumer) noteFetched(pc *partitionConsumer, rs []Record) {
	pc.lastRead = rs[len(rs)-1].Offset
	if pc.isAtOldest {
		pc.isAtOldest = false
		c.mu.oldStarts.Check(c.e.o.Logger, c.c.Group, pc.tp, rs[0].Timestamp, time.UnixMilli(c.e.b.NowMillis()))
	}
}

// waitForRecords waits up to wait for records. It reads once more between registering with the partitions and blocking,
// so that no wakeup is lost; see broker.watchers.
func (c *consumer) waitForRecords(ctx context.Context, dst *pollBuffer, wait time.Duration) (int, error) {
	deadline := time.Now().Add(wait)
	interval := wait
	if c.e.o.ReadOnly { // another engine's appends send no notification
		interval = min(interval, readOnlyPollInterval)
	}
	c.e.b.Wheel().Schedule(&c.waitTimer, interval)
	defer c.e.b.Wheel().Cancel(&c.waitTimer)
	for {
		watched := c.watchPartitions()
		n, err := c.pollOnce(ctx, dst, false)
		if n == 0 && (err == nil || isTransient(err)) {
			if c.changing.Load() > 0 { // a replaceSubscription that woke an earlier poll is still waiting
				c.waiter.Wake()
			}
			select {
			case <-c.waiter.C:
				err = nil
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		c.unwatchPartitions(watched)
		if n > 0 || err != nil {
			return n, err
		}
		if c.commitDue.Load() {
			if err := c.maybeAutoCommit(ctx); err != nil {
				return 0, err
			}
		}
		late := !time.Now().Before(deadline) || c.changing.Load() > 0
		if n, err := c.pollOnce(ctx, dst, late); n > 0 || (err != nil && !isTransient(err)) || late {
			return n, err
		}
		if interval < wait {
			c.e.b.Wheel().Schedule(&c.waitTimer, min(interval, time.Until(deadline)))
		}
	}
}

// readOnlyPollInterval is how often a waiting poll checks for another engine's appends.
const readOnlyPollInterval = 50 * time.Millisecond

// watchPartitions registers with the assigned partitions.
func (c *consumer) watchPartitions() []*partitionConsumer {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watching = c.watching[:0]
	for _, pc := range c.mu.partitions {
		if pc.fetchable() { // Resume and Seek wake the waiter themselves
			pc.p.Watch(c.waiter)
			c.watching = append(c.watching, pc)
		}
	}
	return c.watching
}

// unwatchPartitions undoes watchPartitions.
func (c *consumer) unwatchPartitions(watched []*partitionConsumer) {
	for _, pc := range watched {
		pc.p.Unwatch(c.waiter)
	}
	clear(watched)
}

// recordsPerFetch is how many records Records fetches at a time.
const recordsPerFetch = 256

func (c *consumer) Records(ctx context.Context) iter.Seq2[Record, error] {
	ctx = usercode.OrBackground(ctx)
	return func(yield func(Record, error) bool) {
		for {
			buf := pollBuffer{limit: recordsPerFetch}
			runs, intercepted, err := c.fetch(ctx, &buf)
			if err != nil {
				if !yield(Record{}, err) || loopEnds(ctx, err) {
					return
				}
				continue
			}
			if !c.yieldRecords(ctx, buf.records, intercepted, runs, yield) {
				return
			}
			c.recycle(&buf)
		}
	}
}

// loopEnds reports whether err ends a Records or Batches loop.
func loopEnds(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, kafka.ErrClosed) || errors.Is(err, kafka.ErrNoSubscription) ||
		kafka.IsFatal(err)
}

// fetchedRun describes n consecutive records fetched from one partition, with its seek count at that time.
type fetchedRun struct {
	pc    *partitionConsumer
	seeks int
	n     int
}

// fetch is like PollInto but does not advance the positions. intercepted holds the records to yield.
func (c *consumer) fetch(ctx context.Context, dst *pollBuffer) (runs []fetchedRun, intercepted []Record, err error) {
	if began, err := c.beginPoll(ctx, true); !began {
		return nil, nil, err
	}
	defer c.endPoll()
	_, err = c.pollInLoop(ctx, dst)
	return slices.Clone(c.runs), c.interceptCopy(dst.records), err
}

// isCurrentRun reports whether the run's partition is still assigned and has not been repositioned; c.mu is held.
func (c *consumer) isCurrentRun(r fetchedRun) bool {
	return c.mu.byTP[r.pc.tp] == r.pc && r.pc.seeks == r.seeks
}

// yieldRecords yields fetched records and reports whether the loop continues. The position moves past each record just
// before it is yielded, so a commit in the loop body covers it and nothing later. Records that are not yielded are read
// again.
func (c *consumer) yieldRecords(
	ctx context.Context, rs, intercepted []Record, runs []fetchedRun, yield func(Record, error) bool,
) bool {
	defer c.rewind(runs)
	for _, r := range runs {
		fetched, toYield := rs[:r.n], intercepted[:r.n]
		rs, intercepted = rs[r.n:], intercepted[r.n:]
		for i := range fetched {
			if c.commitDue.Load() {
				c.commitBetweenRecords(ctx)
			}
			if ctx.Err() != nil {
				return true // the next fetch yields the error
			}
			c.mu.Lock()
			// Stop this run if the loop body repositioned, paused or unassigned the partition, or if the group has changed.
			if !c.isCurrentRun(r) || !r.pc.fetchable() || c.heartbeatDue() {
				c.mu.Unlock()
				break
			}
			r.pc.position, r.pc.epoch = fetched[i].Offset+1, fetched[i].LeaderEpoch
			r.pc.processing = fetched[i].Offset
			c.mu.activity.lastPartition = r.pc
			c.beginBody()
			c.mu.Unlock()
			if !yield(toYield[i], nil) {
				return false
			}
			c.mu.Lock()
			r.pc.processing = -1
			c.commitEarlyIfDue(r.pc)
			c.mu.activity.progress++
			c.mu.Unlock()
		}
	}
	return true
}

// rewind moves each partition back to its first record that was not yielded.
func (c *consumer) rewind(runs []fetchedRun) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.inBody = false
	c.inHand.Store(nil)
	for _, r := range runs {
		if c.isCurrentRun(r) && r.pc.next != r.pc.position {
			if c.c.Borrow { // yielded records stay valid until the next poll
				r.pc.retainCursor()
			}
			r.pc.moveTo(r.pc.position, r.pc.epoch)
		}
	}
}

func (c *consumer) Batches(ctx context.Context, max int, wait time.Duration) iter.Seq2[[]Record, error] {
	ctx = usercode.OrBackground(ctx)
	return func(yield func([]Record, error) bool) {
		for {
			buf := pollBuffer{limit: client.PollLimit(max)}
			runs, intercepted, err := c.fetchBatch(ctx, &buf, wait)
			if len(runs) > 0 && !c.yieldBatch(&buf, intercepted, runs, yield) {
				return
			}
			if err != nil && (!yield(nil, err) || loopEnds(ctx, err)) {
				return
			}
		}
	}
}

// fetchBatch fills dst, waiting up to wait after the first record. Records fetched before an error are returned with
// it, unless the consumer is closing.
func (c *consumer) fetchBatch(
	ctx context.Context, dst *pollBuffer, wait time.Duration,
) (runs []fetchedRun, intercepted []Record, err error) {
	if began, err := c.beginPoll(ctx, true); !began {
		return nil, nil, err
	}
	defer c.endPoll()
	n, err := c.pollInLoop(ctx, dst)
	if n == 0 || err != nil {
		return nil, nil, err
	}
	runs = slices.Clone(c.runs)
	deadline := time.Now().Add(wait)
	for !dst.isFull() && c.room > 0 && !c.c.Borrow { // another fetch would invalidate borrowed records
		left := time.Until(deadline)
		if left <= 0 {
			break
		}
		k, err := c.waitForRecords(ctx, dst, left)
		if k == 0 && isTransient(err) {
			err = nil
		}
		if errors.Is(err, kafka.ErrClosed) {
			return nil, nil, err // Close does not commit these records, so the next member gets them anyway
		}
		if err != nil || k == 0 {
			return runs, c.interceptCopy(dst.records), err
		}
		runs = append(runs, c.runs...)
	}
	return runs, c.interceptCopy(dst.records), nil
}

// yieldBatch yields the records of all current runs as one slice and reports whether the loop continues. The positions
// advance first, so a commit in the loop body covers the slice.
func (c *consumer) yieldBatch(buf *pollBuffer, intercepted []Record, runs []fetchedRun, yield func([]Record, error) bool) bool {
	defer c.rewind(runs)
	rs := buf.records
	out := make([]Record, 0, len(rs))
	c.mu.Lock()
	for _, r := range runs {
		fetched, toYield := rs[:r.n], intercepted[:r.n]
		rs, intercepted = rs[r.n:], intercepted[r.n:]
		if r.n == 0 || !c.isCurrentRun(r) || !r.pc.fetchable() {
			continue
		}
		if r.pc.processing < 0 {
			r.pc.processing = fetched[0].Offset
		}
		last := fetched[r.n-1]
		r.pc.position, r.pc.epoch = last.Offset+1, last.LeaderEpoch
		c.mu.activity.lastPartition = r.pc
		out = append(out, toYield...)
	}
	c.recycleLocked(buf)
	c.beginBody()
	c.mu.Unlock()
	if len(out) == 0 {
		return true
	}
	if !yield(out, nil) {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range runs {
		r.pc.processing = -1
	}
	c.mu.activity.progress++
	return true
}

// ConsumerInterceptor observes a consumer's records and commits (interceptor.classes). A panic in it is recovered and
// logged.
type ConsumerInterceptor interface {
	// OnConsume is called on the polling goroutine with the records that a poll is about to return, or Records and
	// Batches to yield. It may modify the records but not the bytes that they point to; automatic commits use the
	// original offsets. Records that a loop did not yield are passed again when they are read again. It must not poll.
	OnConsume(rs []Record)
	// OnCommit is called with offsets that have been committed, by the consumer or by a transaction of Process.
	OnCommit(o Offsets)
}

// interceptCopy runs the interceptors on a copy of rs, because loops take their positions from the originals.
func (c *consumer) interceptCopy(rs []Record) []Record {
	if len(rs) == 0 || len(c.c.Interceptors) == 0 {
		return rs
	}
	rs = slices.Clone(rs)
	c.interceptConsume(rs)
	return rs
}

// interceptConsume calls OnConsume of each interceptor.
func (c *consumer) interceptConsume(rs []Record) {
	if len(c.c.Interceptors) == 0 {
		return
	}
	defer c.inInterceptor.Set()()
	defer c.beginUserCallback()()
	spans := func() client.Spans { return client.SpansOf(rs, locate) }
	for _, i := range c.c.Interceptors {
		client.CallOnRecords(c.e.o.Logger, spans, func() { i.OnConsume(rs) })
	}
}
