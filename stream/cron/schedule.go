package cron

import (
	"math"
	"math/bits"
	"time"
)

// Inside this package a time is a number of seconds. An instant counts from 1970 UTC. A reading is what a zone's clocks
// show: the instant plus the zone's offset.
const (
	minute = 60
	hour   = 60 * minute
	day    = 24 * hour

	firstInstant = -62135596800 // the start of the year 1
	lastInstant  = 253402300799 // the end of the year 9999
)

// Schedule is a series of ticks. Parse makes one. It is safe for concurrent use.
//
// When daylight saving or a law moves the zone's clocks, a schedule that names its hours ticks once for each of its times. If the clocks
// skip from 2:00 to 3:00, a tick for 2:30 comes at the moment of the change. If they show 2:30 twice, the tick comes only the first time.
// Ticks that fall on the same moment count as one. A schedule for all 24 hours keeps its pace instead: it ticks in both passes of a
// repeated hour, and does not make up for a skipped hour.
type Schedule struct {
	interval int64 // in seconds; 0: the calendar applies
	calendar calendar
	zone     *time.Location
}

// Next returns the first tick after t, in the schedule's zone. It returns the zero time if t is outside the years 1 to
// 9999, or s is not from Parse.
func (s *Schedule) Next(t time.Time) time.Time {
	if s.zone == nil || t.Unix() < firstInstant || t.Unix() > lastInstant {
		return time.Time{}
	}
	return s.timeOf(s.next(t.Unix()))
}

// hasSameTicks reports whether two schedules differ at most in their spelling.
func (s *Schedule) hasSameTicks(other *Schedule) bool {
	if s.interval > 0 {
		return s.interval == other.interval
	}
	return s.calendar == other.calendar && zoneName(s.zone) == zoneName(other.zone)
}

func (s *Schedule) timeOf(instant int64) time.Time { return time.Unix(instant, 0).In(s.zone) }

func (s *Schedule) next(after int64) int64 {
	switch {
	case s.interval > 0:
		past := (after%s.interval + s.interval) % s.interval // not negative before 1970 either
		return after - past + s.interval
	case s.calendar.hours == allHours:
		return s.nextShown(after)
	}
	return s.nextReached(after)
}

// latest returns the last tick that is not after now. first is any such tick.
func (s *Schedule) latest(first, now int64) int64 {
	if s.next(first) > now {
		return first
	}
	// A search, because years of ticks may have been missed. There is a tick in (low, now], and none in (high, now].
	low, high := first, now
	for high-low > 1 {
		middle := low + (high-low)/2
		if s.next(middle) <= now {
			low = middle
		} else {
			high = middle
		}
	}
	return high
}

// maxCountedTicks bounds the work of count. It covers a year of hours.
const maxCountedTicks = 10_000

// count returns the number of ticks from the tick first to the tick last.
func (s *Schedule) count(first, last int64) (n int64, isLowerBound bool) {
	if s.interval > 0 {
		return (last-first)/s.interval + 1, false
	}
	tick := first
	for n = 1; tick < last && n < maxCountedTicks; n++ {
		tick = s.next(tick)
	}
	return n, tick < last
}

// nextShown returns the next instant at which the clocks show a reading of the calendar.
func (s *Schedule) nextShown(after int64) int64 {
	for from := after + 1; ; {
		offset, end := s.period(from)
		if tick := s.calendar.first(from+offset) - offset; tick < end {
			return tick
		}
		from = end
	}
}

// nextReached returns the next instant at which the clocks reach or pass a reading of the calendar for the first time.
func (s *Schedule) nextReached(after int64) int64 {
	reading := s.calendar.first(s.highestReading(after) + 1)
	for from := after + 1; ; {
		offset, end := s.period(from)
		if tick := max(from, reading-offset); tick < end {
			return tick
		}
		from = end
	}
}

// highestReading returns the highest reading up to an instant. In a repeated hour that is not the current one.
func (s *Schedule) highestReading(upTo int64) int64 {
	highest := int64(math.MinInt64)
	for from := upTo - 2*day; from <= upTo; { // no zone has gone back by more than a day
		offset, end := s.period(from)
		highest = max(highest, min(end-1, upTo)+offset)
		from = end
	}
	return highest
}

// period returns the zone's offset at an instant, and a later instant before which it does not change.
func (s *Schedule) period(instant int64) (offset, end int64) {
	t := s.timeOf(instant)
	_, seconds := t.Zone()
	_, bound := t.ZoneBounds()
	if bound.IsZero() {
		return int64(seconds), math.MaxInt64
	}
	if bound.Unix() <= instant {
		// Where a rule gives the changes, package time ends a year's last period after 365 days, even in a leap year.
		return int64(seconds), bound.Unix() + day
	}
	return int64(seconds), bound.Unix()
}

// set holds the values of a field, one bit each.
type set uint64

const allHours set = 1<<24 - 1

func (s set) has(value int) bool { return s&(1<<value) != 0 }

// first returns the lowest value that is not below from.
func (s set) first(from int) (value int, ok bool) {
	rest := uint64(s) >> from
	return from + bits.TrailingZeros64(rest), rest != 0
}

// calendar is a five-field expression. It knows readings only, and no zone.
type calendar struct {
	minutes, hours, days, months, weekdays set

	lastDays    set  // more days of the month, counted back from the last, which is 0
	nthWeekdays set  // more days of the week, by nthWeekday
	eitherDay   bool // a date needs to match only the day of the month or the day of the week
}

// lastInMonth stands for the last of a month's four or five Fridays, for example, in nthWeekday.
const lastInMonth = 0

// nthWeekday returns the value in calendar.nthWeekdays for a month's nth such day, counted from 1.
func nthWeekday(nth int, weekday time.Weekday) int { return 7*nth + int(weekday) }

// first returns the first reading that matches and is not before from. hasDate must be true.
func (c calendar) first(from int64) int64 {
	t := time.Unix(from+minute-1, 0).UTC()
	earliestHour, earliestMinute := t.Hour(), t.Minute()
	for date := t.Truncate(24 * time.Hour); ; earliestHour, earliestMinute = 0, 0 {
		if !c.months.has(int(date.Month())) {
			date = time.Date(date.Year(), date.Month()+1, 1, 0, 0, 0, 0, time.UTC)
			continue
		}
		if seconds, ok := c.firstInDay(earliestHour, earliestMinute); ok && c.hasDay(date) {
			return date.Unix() + seconds
		}
		date = date.Add(24 * time.Hour)
	}
}

// firstInDay returns the first time of day that matches and is not before the given one, in seconds since midnight.
func (c calendar) firstInDay(fromHour, fromMinute int) (seconds int64, ok bool) {
	if m, ok := c.minutes.first(fromMinute); ok && c.hours.has(fromHour) {
		return int64(fromHour*hour + m*minute), true
	}
	h, ok := c.hours.first(fromHour + 1)
	m, _ := c.minutes.first(0) // no field is empty
	return int64(h*hour + m*minute), ok
}

func (c calendar) hasDay(t time.Time) bool {
	inMonth, inWeek := c.days.has(t.Day()), c.weekdays.has(int(t.Weekday()))
	if c.lastDays != 0 || c.nthWeekdays != 0 {
		daysLeft := time.Date(t.Year(), t.Month()+1, 0, 0, 0, 0, 0, time.UTC).Day() - t.Day()
		isNth := c.nthWeekdays.has(nthWeekday((t.Day()+6)/7, t.Weekday()))
		isLast := daysLeft < 7 && c.nthWeekdays.has(nthWeekday(lastInMonth, t.Weekday()))
		inMonth = inMonth || c.lastDays.has(daysLeft)
		inWeek = inWeek || isNth || isLast
	}
	if c.eitherDay {
		return inMonth || inWeek
	}
	return inMonth && inWeek
}

func (c calendar) matches(date time.Time) bool {
	return c.months.has(int(date.Month())) && c.hasDay(date)
}

// cycleYears is the time in which each date falls on each day of the week.
const cycleYears = 28

// cycleDates yields the dates of one such cycle.
func cycleDates(yield func(time.Time) bool) {
	for date := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC); date.Year() < 2000+cycleYears; date = date.Add(24 * time.Hour) {
		if !yield(date) {
			return
		}
	}
}

// hasDate reports whether any date matches.
func (c calendar) hasDate() bool {
	for date := range cycleDates {
		if c.matches(date) {
			return true
		}
	}
	return false
}
