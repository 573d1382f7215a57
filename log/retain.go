package log

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/base/clockguard"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Retention holds the age and size limits for Retain.
type Retention struct {
	Now   int64         // wall clock in ms
	Age   time.Duration // segments whose greatest timestamp and last append are older go (retention.ms); negative: no limit
	Bytes int64         // old segments are removed while the rest hold this many bytes (retention.bytes); negative: no limit
	// Skew is how far Now may be ahead of the true time. Segments that have expired at Now but not at Now-Skew are removed slowly: each
	// call removes no more than Most of them, and never the active one.
	Skew time.Duration
	Most int
	// KeepBeforeJump exempts the segments with timestamps from before the clock's jump from that slow removal. They are still removed
	// together with a later segment, which proves that they are old enough.
	KeepBeforeJump bool
	// EarlyRolls are rules that seal the active segment before Settings.SegmentAge. The segment is sealed if any of them applies.
	EarlyRolls []EarlyRoll
}

// TrustedNow returns the time in ms that has surely been reached if the clock says now and may be ahead by skew. If the skew is
// unknown, it returns a time so early that nothing has expired and no delete horizon is set.
func TrustedNow(now int64, skew time.Duration) int64 { return clockguard.TrustedNow(now, skew) }

// Removed is the result of Retain.
type Removed struct {
	Segments  int
	Bytes     int64
	LogStart  int64 // log start offset now
	Postponed int   // segments that stay because the clock is in doubt
	// Next is the earliest time in ms at which Retain would remove or roll a segment by age. Appending records with past
	// timestamps can make a roll due sooner.
	Next int64
}

// Retain removes segments from the oldest on: those before the log start offset, those above the size limit, and those
// that are too old, the last one included. A segment is as old as the later of its greatest timestamp and its last append
// (appendtimes.go). For timestamps in the far future the file's modification time counts. The
// log start offset is durable before anything is removed, and readers keep their batches. A second call at the same
// time removes only what Skew has held back.
//
// Retain also rolls a segment at Settings.SegmentAge or by Retention.EarlyRolls, so that it can be removed or compacted.
func (l *Log) Retain(r Retention) (Removed, error) {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if err := l.usable(); err != nil {
		return Removed{}, err
	}
	rerr := l.rollIdle(r) // if this fails, as on a full disk, sealed segments can still be removed
	if l.segments.Load().active == nil {
		return Removed{Next: l.nextDue(r)}, rerr
	}
	sealed := l.segments.Load().sealed()
	n, held := l.expired(sealed, r)
	gone := Removed{LogStart: l.start.Load()}
	var err error
	if n > 0 {
		gone, err = l.removeUpTo(max(l.start.Load(), sealed[n-1].next))
	} else {
		err = l.removeOrphans()
		l.markStart()
	}
	gone.Postponed, gone.Next = held, l.nextDue(r)
	return gone, l.wrapDiskFull(errors.Join(err, rerr))
}

// nextDue returns the time at which Retain next has work.
func (l *Log) nextDue(r Retention) int64 {
	next := int64(math.MaxInt64)
	rw := l.segments.Load()
	if sealed := rw.sealed(); len(sealed) > 0 && r.Age >= 0 {
		t, _ := l.expiryTime(sealed[0], r.Now)
		next = after(t, r.Age)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	began, last := r.Now, r.Now // of what is appended from now on
	if s := rw.active; s != nil && s.written.Load() > 0 {
		began, last = s.began(r), l.lastTime(s, r.Now)
		next = min(next, l.earlyRollDue(s, r))
	}
	next = min(next, after(began, l.settings.Load().SegmentAge))
	if r.Age >= 0 {
		next = min(next, after(last, r.Age))
	}
	return next
}

// after is the first millisecond at which more than d has passed since t, both in ms.
func after(t int64, d time.Duration) int64 {
	if ms := d.Milliseconds(); t <= math.MaxInt64-ms-1 {
		return t + ms + 1
	}
	return math.MaxInt64
}

// Segments is how many segments the log has.
func (l *Log) Segments() int { return l.segments.Load().len() }

// TrimTo sets the log start offset and removes the segments before it, like Kafka's DeleteRecords. It syncs first if
// needed, so that the log start never exceeds the log end. An offset before the log start changes nothing; one after
// the log end is kafka.ErrOffsetOutOfRange.
func (l *Log) TrimTo(ctx context.Context, offset int64) error {
	if offset <= l.start.Load() {
		return nil
	}
	if err := l.WaitSynced(ctx, offset); err != nil {
		return err
	}
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if offset <= l.start.Load() {
		// Another call may have moved the log start past the offset during the wait.
		return nil
	}
	_, err := l.removeUpTo(offset)
	return l.wrapDiskFull(err)
}

// usable returns why the segments cannot be changed, nil if they can. segmentsMu is held.
func (l *Log) usable() error {
	if l.closing.Load() {
		return l.closedErr()
	}
	if l.o.ReadOnly {
		return fmt.Errorf("%s: %w", l.o.TopicPartition, kafka.ErrReadOnly)
	}
	return l.Err()
}

// expired returns how many sealed segments to remove, and how many more would be removed if the clock were trusted.
func (l *Log) expired(sealed []*segment, r Retention) (n, held int) {
	start := l.start.Load()
	for n < len(sealed) && sealed[n].next <= start {
		n++
	}
	if r.Bytes >= 0 && n < len(sealed) {
		total := l.segments.Load().active.written.Load()
		for _, s := range sealed[n:] {
			total += s.sealedSize.Load()
		}
		for ; n < len(sealed) && total-sealed[n].sealedSize.Load() >= r.Bytes; n++ {
			total -= sealed[n].sealedSize.Load()
		}
	}
	if r.Age < 0 {
		return n, 0
	}
	sure := n  // the end of the segments that have expired in any case
	slow := n  // the end of those that may be removed slowly
	maybe := n // the end of those that have expired at r.Now
	for i := n; i < len(sealed); i++ {
		s := sealed[i]
		t, ok := l.expiryTime(s, r.Now)
		if !ok {
			continue // an unreadable segment is removed with the next one
		}
		if r.Now-t <= r.Age.Milliseconds() {
			// A log shrinks only at its start, so later segments wait for this one even if they have expired.
			break
		}
		maybe = i + 1
		if TrustedNow(r.Now, r.Skew)-t > r.Age.Milliseconds() {
			sure = i + 1
		}
		// Without the jump, the clock would show Now-Skew. A timestamp that is well ahead of that was taken after the jump.
		isAfterJump := t > r.Now-r.Skew.Milliseconds()+farFuture.Milliseconds()
		if isAfterJump || !r.KeepBeforeJump {
			slow = i + 1
		}
	}
	// All segments that have surely expired are removed, and at most r.Most of those that are in doubt.
	n = max(sure, min(slow, sure+r.Most))
	return n, maybe - n
}

// expiryTime is the time in ms from which the age of a sealed segment counts; ok is false if it is unknown.
func (l *Log) expiryTime(s *segment, now int64) (t int64, ok bool) {
	t, ok = l.greatestTime(s, now)
	return max(t, l.lastAppend(s, now)), ok
}

// greatestTime is the greatest timestamp in a sealed segment, in ms; ok is false if it is unknown.
func (l *Log) greatestTime(s *segment, now int64) (t int64, ok bool) {
	if t, ok := l.recordedTime(s); ok && isPlausible(t, now) {
		return t, true
	}
	info, err := l.o.FS.Stat(s.name(suffixLog))
	return info.ModTime.UnixMilli(), err == nil
}

// recordedTime returns the greatest record timestamp of the segment. ok is false if there is none, or if some records
// are unreadable.
func (l *Log) recordedTime(s *segment) (t int64, ok bool) {
	if !s.acquire() {
		return 0, false
	}
	defer s.unref()
	f, err := s.open()
	if err != nil {
		return 0, false
	}
	x, err := l.loadIndexes(s, f)
	if err != nil || x.holes {
		return 0, false
	}
	last, ok := x.times.Last()
	return last.Timestamp, ok
}

// rollIdle seals the active segment if it has reached its age, if all its records have expired, or by an EarlyRoll.
func (l *Log) rollIdle(r Retention) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.segments.Load().active
	if s == nil || s.written.Load() == 0 {
		return nil
	}
	if s.seen == 0 {
		s.seen = r.Now
	}
	now := TrustedNow(r.Now, r.Skew)
	if now-s.began(r) > l.settings.Load().SegmentAge.Milliseconds() || l.allGone(s, r) {
		return l.rollNow(s)
	}
	if now < l.earlyRollDue(s, r) {
		return nil
	}
	l.mu.lastEarlyRoll = r.Now
	return l.rollNow(s)
}

// began returns the time from which the active segment's age counts: its first record's timestamp if that is plausible, and otherwise
// the time at which Retain first saw the segment. With a limit of age, a first append that came later counts. Otherwise a trickle of old
// records would get a segment at each call, and each would stay for the whole retention.
func (s *segment) began(r Retention) int64 {
	if !isPlausible(s.firstTime, r.Now) {
		return s.seen
	}
	if r.Age >= 0 && isPlausible(s.firstAppend, r.Now) {
		return max(s.firstTime, s.firstAppend)
	}
	return s.firstTime
}

// lastTime is expiryTime for the active segment. If the greatest timestamp is implausible it uses the modification time, which may lag.
func (l *Log) lastTime(s *segment, now int64) int64 {
	if t := s.maxTime.Timestamp; isPlausible(t, now) {
		return max(t, l.lastAppend(s, now))
	}
	info, err := l.o.FS.Stat(s.name(suffixLog))
	if err != nil {
		return now
	}
	return max(info.ModTime.Add(modTimeLag).UnixMilli(), l.lastAppend(s, now))
}

const (
	// farFuture is how far ahead of the wall clock a timestamp may be: clocks differ, and time passes.
	farFuture = time.Hour
	// modTimeLag is how far the modification time may lag. It does if a file was written through a mapping, as up to release 9.
	modTimeLag = time.Minute
)

// isPlausible reports whether t, in ms, is a plausible record timestamp.
func isPlausible(t, now int64) bool { return t >= 0 && t <= now+farFuture.Milliseconds() }

// rollNow begins a new segment though the active one has room.
func (l *Log) rollNow(s *segment) error {
	if err := l.markDirty(); err != nil {
		return err
	}
	_, err := l.roll(s, 0)
	return err
}

// allGone reports whether all records of the active segment are trimmed or expired.
func (l *Log) allGone(s *segment, r Retention) bool {
	if l.start.Load() == l.end.Load() && s.written.Load() >= reserveMin { // less is not worth a new file
		return true
	}
	if r.Age < 0 {
		return false
	}
	return TrustedNow(r.Now, r.Skew)-l.lastTime(s, r.Now) > r.Age.Milliseconds()
}

// removeUpTo makes start the log start offset and removes the segments before it. segmentsMu is held.
func (l *Log) removeUpTo(start int64) (Removed, error) {
	if err := l.usable(); err != nil {
		return Removed{}, err
	}
	if start > l.start.Load() {
		l.assertStartMoves(start)
		// The new start is durable before any file is removed. After a crash, the missing segments would otherwise look like a loss.
		if err := l.o.Checkpoints.SetLogStart(start); err != nil {
			return Removed{}, err
		}
		l.start.Store(start)
	}
	gone := Removed{LogStart: start}
	var old []*segment
	for _, s := range l.segments.Load().sealed() {
		if s.next > start {
			break
		}
		old = append(old, s)
		gone.Segments++
		gone.Bytes += s.sealedSize.Load()
	}
	if len(old) > 0 {
		l.assertRemovable(old)
		l.mu.Lock()
		l.segments.Store(l.segments.Load().without(old))
		l.mu.hasOrphans = true // removeOrphans removes their files, and tries again at its next call if that fails
		l.mu.Unlock()
		for _, s := range old {
			s.stopWrites()
		}
		l.dropAppendTimes(0, old[len(old)-1].next)
		if first := l.segments.Load().first(); l.hasMarkers.Load() && first != nil {
			_ = l.o.Checkpoints.DropTxnIndexes(first.base) // stale keys only cost space
		}
	}
	err := l.removeOrphans()
	for _, s := range old {
		s.retire()
	}
	l.markStart()
	return gone, err
}

// removeOrphans removes files that belong to no segment any more, if there may be some. segmentsMu is held.
func (l *Log) removeOrphans() error {
	l.mu.Lock()
	due := l.mu.hasOrphans
	extra := l.mu.lastSnapshot
	r := l.segments.Load()
	l.mu.Unlock()
	if !due || r.active == nil {
		return nil
	}
	infos, err := l.o.FS.List(l.o.Dir)
	if err != nil {
		return err
	}
	for _, i := range infos {
		base, suffix, ok := parseName(i.Name)
		// From the active segment on, the writer creates files before it publishes them. The last snapshot is needed even if no
		// segment begins at its offset, and markStart removes the start marks.
		if !ok || i.Dir || !isOwnName(i.Name) || base >= r.active.base || l.isBase(base) ||
			(suffix == suffixSnapshot && base == extra) || suffix == suffixStart {
			continue
		}
		if err := removeFile(l.o.FS, fileName(l.o.Dir, base, suffix)); err != nil {
			return err
		}
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	l.mu.Lock()
	l.mu.hasOrphans = false
	l.mu.Unlock()
	return nil
}

// HidesRecords reports whether the log starts inside a segment, which then still has the earlier records.
func (l *Log) HidesRecords() (hides bool) {
	l.segments.Load().each(func(s *segment) { hides = hides || s.base < l.start.Load() })
	return hides
}
