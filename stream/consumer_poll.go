package stream

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

func (c *consumer) Poll(ctx context.Context, max int) ([]Record, error) {
	if max < 1 {
		max = defaultMaxRecords
	}
	max = min(max, maxRecords)
	if err := c.beginPoll(ctx); err != nil {
		return nil, err
	}
	defer c.endPoll()
	if len(c.scratch) < max {
		c.scratch = make([]Record, max)
	}
	n, err := c.pollInto(ctx, c.scratch[:max])
	if c.c.Borrow {
		return c.scratch[:n:n], err
	}
	rs := slices.Clone(c.scratch[:n])
	clear(c.scratch[:n]) // the records are the caller's alone
	return rs, err
}

func (c *consumer) PollInto(ctx context.Context, dst []Record) (int, error) {
	if err := c.beginPoll(ctx); err != nil {
		return 0, err
	}
	defer c.endPoll()
	return c.pollInto(ctx, dst)
}

// beginPoll waits until no other call polls. A channel and no lock: it is held across a wait.
func (c *consumer) beginPoll(ctx context.Context) error {
	select {
	case <-c.closing:
		return kafka.ErrClosed
	default:
	}
	if c.inCallback() {
		return fmt.Errorf("%w: a listener or interceptor must not poll", kafka.ErrRebalance)
	}
	select {
	case c.polling <- struct{}{}:
		return nil
	default:
	}
	select {
	case c.polling <- struct{}{}:
		return nil
	case <-c.closing:
		return kafka.ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *consumer) endPoll() {
	if c.c.Group != "" {
		c.mu.Lock()
		c.recordPoll()
		c.mu.Unlock()
	}
	<-c.polling
}

// pollInto is poll that hands over what it returns.
func (c *consumer) pollInto(ctx context.Context, dst []Record) (int, error) {
	for {
		n, err := c.poll(ctx, dst, c.c.MaxWait)
		if n == 0 || err != nil {
			return 0, err
		}
		c.interceptConsume(dst[:n])
		if n = c.advancePositions(dst[:n]); n > 0 {
			return n, nil
		}
	}
}

// advancePositions makes records that have been read the caller's, and returns how many there are left: interceptors take their
// time, and what somebody else may have by now is taken out.
func (c *consumer) advancePositions(rs []Record) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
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

// loopWait is how long a loop waits at a time.
func (c *consumer) loopWait() time.Duration {
	if c.c.MaxWait < 0 { // it would never rest
		return defaultMaxWait
	}
	return c.c.MaxWait
}

// poll fills dst, waiting up to wait, as PollInto promises. c.polling is held.
func (c *consumer) poll(ctx context.Context, dst []Record, wait time.Duration) (int, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	if err := c.lockToPoll(); err != nil {
		return 0, err
	}
	for _, pc := range c.mu.partitions {
		pc.processing = -1          // who polls again is done with it
		if pc.next != pc.position { // a loop around this poll has fetched ahead: what it has not yielded is read now
			pc.moveTo(pc.position, pc.epoch)
			pc.seeks++
		}
		pc.releaseBorrowed()
		pc.releaseAtFileLimit()
	}
	c.releaseUnassigned()
	c.mu.Unlock()
	if err := c.maybeAutoCommit(ctx); err != nil {
		return 0, err
	}
	if len(dst) == 0 {
		return 0, nil
	}
	if n, err := c.pollOnce(ctx, dst, wait < 0); n > 0 || err != nil && !isTransient(err) || wait < 0 {
		return n, err
	}
	return c.waitForRecords(ctx, dst, wait)
}

// pollOnce does what the group asks for, and takes what is there: if that is less than MinBytes, only when it is late.
func (c *consumer) pollOnce(ctx context.Context, dst []Record, late bool) (int, error) {
	if err := c.pollCoordinator(ctx); err != nil {
		return 0, err
	}
	if c.c.MinBytes > 1 && !late && !c.hasMinBytes() {
		return 0, nil
	}
	n, err := c.readPartitions(dst)
	c.commitResetPositions(ctx)
	return n, err
}

// hasMinBytes reports whether there are MinBytes to read, or something else that a poll returns at once.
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

// isTransient reports whether err is one of the store of all partitions, which comes back by itself, or a transaction's,
// which ends: a poll waits for that as for records.
func isTransient(err error) bool {
	return errors.Is(err, kafka.ErrMetaFailed) || errors.Is(err, kafka.ErrUnstableOffset)
}

// readPartitions takes what is there now from the partitions in turn.
func (c *consumer) readPartitions(dst []Record) (int, error) {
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
	n, room := 0, c.c.MaxBytes
	var transientErr error // of partitions that could not be looked at, if there is nothing in the others
	c.runs = c.runs[:0]
	for i := range partitions {
		k := (c.mu.nextPartition + i) % len(partitions)
		if !partitions[k].fetchable() {
			continue
		}
		m, err := c.readOrReset(partitions[k], dst[n:], &room, n == 0)
		n += m
		c.runs = append(c.runs, fetchedRun{partitions[k], partitions[k].seeks, m})
		if isTransient(err) && m == 0 {
			if !errors.Is(err, kafka.ErrUnstableOffset) {
				// else there is nothing to be told: it is as if there were no records yet
				transientErr = err
			}
			continue
		}
		if err != nil && n == 0 {
			return 0, err
		}
		if err != nil || n == len(dst) || room <= 0 || n > 0 && c.c.Borrow && partitions[k].handle.AtFileLimit() {
			// The next poll begins with the next partition, so that a busy one starves nobody; with the one that failed, if
			// records come first now.
			c.mu.nextPartition = k + 1
			if err != nil {
				c.mu.nextPartition = k
			}
			break
		}
	}
	if n == 0 {
		return 0, transientErr
	}
	return n, nil
}

// waitForRecords waits for records for so long. Between registering with the partitions and waiting it looks once more: see
// broker.watchers.
func (c *consumer) waitForRecords(ctx context.Context, dst []Record, wait time.Duration) (int, error) {
	deadline := time.Now().Add(wait)
	interval := wait
	if c.e.o.ReadOnly { // nobody says when another engine appends
		interval = min(interval, readOnlyPollInterval)
	}
	c.e.b.Wheel().Schedule(&c.waitTimer, interval)
	defer c.e.b.Wheel().Cancel(&c.waitTimer)
	c.e.b.Watch(c.waiter)
	defer c.e.b.Unwatch(c.waiter)
	for {
		watched := c.watchPartitions()
		n, err := c.pollOnce(ctx, dst, false)
		if n == 0 && (err == nil || isTransient(err)) {
			if c.changing.Load() > 0 { // who has woken an earlier poll has not got its turn yet
				c.waiter.Wake()
			}
			select {
			case <-c.waiter.C:
				err = nil
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		for i, pc := range watched {
			pc.p.Unwatch(c.waiter)
			watched[i] = nil
		}
		if n > 0 || err != nil {
			return n, err
		}
		late := !time.Now().Before(deadline) || c.changing.Load() > 0
		if n, err := c.pollOnce(ctx, dst, late); n > 0 || err != nil && !isTransient(err) || late {
			return n, err
		}
		if interval < wait {
			c.e.b.Wheel().Schedule(&c.waitTimer, min(interval, time.Until(deadline)))
		}
	}
}

// readOnlyPollInterval is the time between two looks for what another engine has appended.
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

// recordsPerFetch is how many records Records fetches at a time.
const recordsPerFetch = 256

func (c *consumer) Records(ctx context.Context) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		var buf [recordsPerFetch]Record
		for {
			runs, intercepted, err := c.fetch(ctx, buf[:])
			if err != nil {
				if !yield(Record{}, err) || loopEnds(ctx, err) {
					return
				}
				continue
			}
			if !c.yieldRecords(buf[:], intercepted, runs, yield) {
				return
			}
		}
	}
}

// loopEnds reports whether an error is the last one of a loop.
func loopEnds(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, kafka.ErrClosed) || errors.Is(err, kafka.ErrNoSubscription) ||
		kafka.IsFatal(err)
}

// fetchedRun is a number of records that were fetched one after the other from a track, whose position had been set so often.
type fetchedRun struct {
	pc    *partitionConsumer
	seeks int
	n     int
}

// fetch is PollInto that hands nothing over. shown are the records as they are to be yielded.
func (c *consumer) fetch(ctx context.Context, dst []Record) (runs []fetchedRun, intercepted []Record, err error) {
	if err := c.beginPoll(ctx); err != nil {
		return nil, nil, err
	}
	defer c.endPoll()
	n, err := c.poll(ctx, dst, c.loopWait())
	return slices.Clone(c.runs), c.interceptCopy(dst[:n]), err
}

// isCurrentRun reports whether what was fetched in a run is still what its partition gives next; c.mu is held.
func (c *consumer) isCurrentRun(r fetchedRun) bool {
	return c.mu.byTP[r.pc.tp] == r.pc && r.pc.seeks == r.seeks
}

// yieldRecords yields fetched records and reports whether the loop goes on. Before each one its position moves behind it,
// so that a commit in the loop body covers it and nothing later. What is not yielded in the end is read again.
func (c *consumer) yieldRecords(rs, intercepted []Record, runs []fetchedRun, yield func(Record, error) bool) bool {
	defer c.rewind(runs)
	for _, r := range runs {
		fetched, toYield := rs[:r.n], intercepted[:r.n]
		rs, intercepted = rs[r.n:], intercepted[r.n:]
		for i := range fetched {
			c.mu.Lock()
			// The body may have moved the position, paused the partition or given it up: then nothing more of it is yielded.
			// Nor when the group waits for the consumer to join again.
			if !c.isCurrentRun(r) || !r.pc.fetchable() || c.mu.member.state == memberStable && c.rebalanceNotified.Load() {
				c.mu.Unlock()
				break
			}
			r.pc.position, r.pc.epoch = fetched[i].Offset+1, fetched[i].LeaderEpoch
			r.pc.processing = fetched[i].Offset
			c.mu.activity.lastPartition = r.pc
			c.mu.Unlock()
			if !yield(toYield[i], nil) {
				return false
			}
			c.mu.Lock()
			r.pc.processing = -1
			c.mu.activity.progress++
			c.mu.Unlock()
		}
	}
	return true
}

// rewind goes back to what has not been yielded.
func (c *consumer) rewind(runs []fetchedRun) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range runs {
		if c.isCurrentRun(r) && r.pc.next != r.pc.position {
			if c.c.Borrow { // what has been yielded is the caller's until the next poll
				r.pc.retainCursor()
			}
			r.pc.moveTo(r.pc.position, r.pc.epoch)
		}
	}
}

func (c *consumer) Batches(ctx context.Context, max int, wait time.Duration) iter.Seq2[[]Record, error] {
	return func(yield func([]Record, error) bool) {
		if max < 1 {
			max = defaultMaxRecords
		}
		buf := make([]Record, min(max, maxRecords))
		for {
			runs, intercepted, err := c.fetchBatch(ctx, buf, wait)
			if len(runs) > 0 && !c.yieldBatch(buf, intercepted, runs, yield) {
				return
			}
			if err != nil && (!yield(nil, err) || loopEnds(ctx, err)) {
				return
			}
		}
	}
}

// fetchBatch fetches as many records as there is room for, and waits for more for so long after the first. What has been
// fetched when something goes wrong is returned with the error.
func (c *consumer) fetchBatch(ctx context.Context, dst []Record, wait time.Duration) (runs []fetchedRun, intercepted []Record, err error) {
	if err := c.beginPoll(ctx); err != nil {
		return nil, nil, err
	}
	defer c.endPoll()
	n, err := c.poll(ctx, dst, c.loopWait())
	if n == 0 || err != nil {
		return nil, nil, err
	}
	runs = slices.Clone(c.runs)
	deadline := time.Now().Add(wait)
	for n < len(dst) && !c.c.Borrow { // what is borrowed lasts until the next fetch
		left := time.Until(deadline)
		if left <= 0 {
			break
		}
		k, err := c.waitForRecords(ctx, dst[n:], left)
		if k == 0 && isTransient(err) {
			err = nil
		}
		if err != nil || k == 0 {
			return runs, c.interceptCopy(dst[:n]), err
		}
		n += k
		runs = append(runs, c.runs...)
	}
	return runs, c.interceptCopy(dst[:n]), nil
}

// yieldBatch yields what has been fetched and is still what the partitions give next, and reports whether the loop
// goes on. Positions move behind it before, so that a commit in the loop body covers it.
func (c *consumer) yieldBatch(rs, intercepted []Record, runs []fetchedRun, yield func([]Record, error) bool) bool {
	defer c.rewind(runs)
	var out []Record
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

// ConsumerInterceptor sees a consumer's records and commits on their way (interceptor.classes). A panic in it is
// contained and logged.
type ConsumerInterceptor interface {
	// OnConsume is called by the goroutine that polls with the records that a poll is about to return, or Records and
	// Batches about to yield. They may be changed, but not the bytes that they point to; automatic commits cover what was
	// read. What a loop was shown and did not come to yield is shown again when it is read again. It must not poll.
	OnConsume(rs []Record)
	// OnCommit is called with offsets that have been committed.
	OnCommit(o Offsets)
}

// interceptCopy is what the interceptors make of records that a loop is about to yield: the position follows the records
// themselves.
func (c *consumer) interceptCopy(rs []Record) []Record {
	if len(rs) == 0 || len(c.c.Interceptors) == 0 {
		return rs
	}
	rs = slices.Clone(rs)
	c.interceptConsume(rs)
	return rs
}

// interceptConsume tells the interceptors of records.
func (c *consumer) interceptConsume(rs []Record) {
	if len(c.c.Interceptors) == 0 {
		return
	}
	c.interceptorGoroutine.Store(goroutine())
	defer c.interceptorGoroutine.Store(0)
	defer c.beginUserCallback()()
	for _, i := range c.c.Interceptors {
		c.e.contained(func() { i.OnConsume(rs) })
	}
}
