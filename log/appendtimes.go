package log

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"time"
)

// A segment expires by the later of its greatest timestamp and its last append. Timestamps are usually those of the append, so the log
// keeps the time of an append only if the segment's timestamps are more than appendSlack older. It keeps a time that is appendSlack
// ahead, which then covers the next appends too.

// appendSlack is the precision of the time of a segment's last append, in ms.
const appendSlack = 1000

// AppendTime says that the last append to the segment that holds Offset was not after Time, in ms.
type AppendTime struct{ Offset, Time int64 }

// AppendTimeStore keeps a log's append times. A file's modification time is no substitute, since copies and rewrites change it.
type AppendTimeStore interface {
	// SetAppendTime records t. Without sync it becomes durable with the next recovery point at the latest.
	SetAppendTime(t AppendTime, sync bool) error
	// DropAppendTime forgets the time at an offset. It need not be durable.
	DropAppendTime(offset int64) error
}

// appendTimes holds what the AppendTimeStore has been given.
type appendTimes struct {
	mu   sync.Mutex   // no other lock is taken under it
	list []AppendTime // by offset
}

// search returns the index of the first time at or after an offset. mu is held.
func (a *appendTimes) search(offset int64) (i int, found bool) {
	return slices.BinarySearchFunc(a.list, offset, func(t AppendTime, offset int64) int { return cmp.Compare(t.Offset, offset) })
}

func (a *appendTimes) set(t AppendTime) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if i, found := a.search(t.Offset); found {
		a.list[i] = t
	} else {
		a.list = slices.Insert(a.list, i, t)
	}
}

func (a *appendTimes) all() []AppendTime {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.list)
}

// freeOffset returns an offset of the segment [base, end) that has no time. If there is none after base, it returns base, which belongs
// to noteAppend.
func (a *appendTimes) freeOffset(base, end int64) int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	for offset := base + 1; offset < end; offset++ {
		if _, isTaken := a.search(offset); !isTaken {
			return offset
		}
	}
	return base
}

// remove removes the times at the offsets [from, to), and returns them.
func (a *appendTimes) remove(from, to int64) []AppendTime {
	a.mu.Lock()
	defer a.mu.Unlock()
	i, _ := a.search(from)
	j, _ := a.search(to)
	removed := slices.Clone(a.list[i:j])
	a.list = slices.Delete(a.list, i, j)
	return removed
}

// lastAppend returns the time in ms of the last append to s, or math.MinInt64 if none is kept. A time in the far future comes from a clock that
// was wrong, and does not count.
func (l *Log) lastAppend(s *segment, now int64) int64 {
	a := &l.appendTimes
	a.mu.Lock()
	defer a.mu.Unlock()
	last, end := int64(math.MinInt64), s.end(math.MaxInt64)
	for i, _ := a.search(s.base); i < len(a.list) && a.list[i].Offset < end; i++ {
		if t := a.list[i].Time; isPlausible(t, now) {
			last = max(last, t)
		}
	}
	return last
}

// noteAppend keeps the time of an append to the active segment s, unless its timestamps, the greatest of which is newest, tell that time.
// It is called before the batch is published, so that each backup and remote copy that has the batch has the time. See AppendOptions
// for now. mu is held.
func (l *Log) noteAppend(s *segment, newest, now int64) {
	if l.o.AppendTimeStore == nil {
		return
	}
	if now == 0 {
		now = l.o.Now()
	}
	if s.written.Load() == 0 {
		s.firstAppend = now
	}
	if now != s.lastAppendedWall || s.lastAppended.IsZero() { // so that quick appends share one reading of the clock
		s.lastAppended, s.lastAppendedWall = time.Now(), now
	}
	l.coverAppend(s, newest, now)
}

// coverAppend is the part of noteAppend that keeps the time. mu is held.
func (l *Log) coverAppend(s *segment, newest, now int64) {
	isCovered := now <= s.appendedBy && isPlausible(s.appendedBy, now)
	if isCovered || now-appendSlack <= newest {
		return
	}
	s.appendedBy = now + appendSlack
	l.appendTimes.set(AppendTime{s.base, s.appendedBy})
	_ = l.storeAppendTime(s) // appends continue while the store has failed, and sealing tries again
}

// storeAppendTime stores what noteAppend has kept for the active segment, if anything. mu is held.
func (l *Log) storeAppendTime(s *segment) error {
	if s.appendedBy == 0 {
		return nil
	}
	return l.o.AppendTimeStore.SetAppendTime(AppendTime{s.base, s.appendedBy}, false)
}

// noteRecoveredAppends counts the records after the stored recovery point as appended now, because the crash may have taken their time.
// Open calls it.
func (l *Log) noteRecoveredAppends() {
	s := l.segments.Load().active
	if s != nil && l.o.AppendTimeStore != nil && l.o.Dirty && l.end.Load() > max(l.recoveryPoint.at, s.base) {
		l.coverAppend(s, s.maxTime.Timestamp, l.o.Now())
	}
}

// InheritAges lets KeepAges cover the appends of old, which is the abandoned log that l replaces. Call it before the first append.
func (l *Log) InheritAges(old *Log) {
	old.mu.Lock()
	defer old.mu.Unlock()
	l.segments.Load().each(func(s *segment) {
		if was := old.segments.Load().at(s.base); was != nil {
			s.lastAppended = was.lastAppended
		}
	})
	// KeepAges may have run on old since the times of l were loaded.
	for _, t := range old.appendTimes.all() {
		if t.Offset < l.end.Load() {
			l.appendTimes.set(t)
		}
	}
}

// KeepAges is called after the wall clock has jumped ahead, and shows now in ms. Each segment that has had an append since Open gets the
// time of its last append by the new clock, so that the jump does not age it. The times are stored without a sync. After an error the
// call can be repeated.
func (l *Log) KeepAges(now int64) error {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closing.Load() {
		return l.closedErr()
	}
	var err error
	l.segments.Load().each(func(s *segment) {
		if err == nil && !s.lastAppended.IsZero() {
			err = l.keepAge(s, now)
		}
	})
	return err
}

// keepAge is KeepAges for one segment. mu is held.
func (l *Log) keepAge(s *segment, now int64) error {
	appended := now - time.Since(s.lastAppended).Milliseconds()
	if l.lastAppend(s, now) >= appended {
		return nil
	}
	// The jump may be the error, and be taken back. The segment's earlier times then count again, so this one gets an offset of its own.
	t := AppendTime{l.appendTimes.freeOffset(s.base, s.end(l.end.Load())), appended + appendSlack}
	if err := l.o.AppendTimeStore.SetAppendTime(t, false); err != nil {
		return err
	}
	l.appendTimes.set(t)
	if t.Offset == s.base {
		s.appendedBy = t.Time // or sealing would store the earlier time again
	}
	return nil
}

// dropAppendTimes forgets the times at the offsets [from, to).
func (l *Log) dropAppendTimes(from, to int64) {
	for _, t := range l.appendTimes.remove(from, to) {
		_ = l.o.AppendTimeStore.DropAppendTime(t.Offset) // a stale time only delays retention
	}
}

// noteSurvivors is called for each source of a rewrite that keeps a record, in order. The new segment inherits the time by which those
// expire. Its own timestamps may be older, since the rewrite can remove the newest records.
func (c *cleaner) noteSurvivors(s *segment) {
	l := c.p.l
	if l.o.AppendTimeStore == nil {
		return
	}
	c.survivors = append(c.survivors, s)
	now := l.o.Now()
	if t, ok := l.expiryTime(s, now); ok {
		c.inherit(s, min(t, now))
	}
}

// inherit raises the inherited time to t, which is from the source s.
func (c *cleaner) inherit(s *segment, t int64) {
	if t >= c.inherited.Time {
		c.inherited = AppendTime{s.base, t}
	}
}

// swapWithAppendTime swaps the new segment in, and leaves it the inherited time as its only one. Until the swap, that time belongs to
// the source from which it comes.
func (c *cleaner) swapWithAppendTime(group []*segment) error {
	l := c.p.l
	for _, s := range c.survivors {
		now := l.o.Now()
		c.inherit(s, min(l.lastAppend(s, now), now)) // KeepAges may have run in a pause of the rewrite
		if s.lastAppended.After(c.t.lastAppended) {
			c.t.lastAppended = s.lastAppended
		}
	}
	t := c.inherited
	isNeeded := t.Time-appendSlack > c.t.maxTime.Timestamp
	if isNeeded {
		if err := l.o.AppendTimeStore.SetAppendTime(t, true); err != nil {
			return err
		}
		l.appendTimes.set(t)
	}
	if err := l.swap(group, c.t, c.p.c.Ready); err != nil {
		return err
	}
	from := c.t.base
	if isNeeded {
		l.dropAppendTimes(from, t.Offset)
		from = t.Offset + 1
	}
	l.dropAppendTimes(from, c.t.next)
	return nil
}
