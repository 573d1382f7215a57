package cron

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Vixie cron and cronie decide some rules by a field's first character, where Parse decides by its values. This file finds the
// expressions whose ticks differ for that reason. Items that a crontab lacks, such as L, are assumed to mean the same there as here.

// The places of the fields in an expression.
const (
	minuteField  = 0
	hourField    = 1
	dayField     = 2
	weekdayField = 4
)

// crontabDifference is one way in which a crontab gives an expression other ticks.
type crontabDifference struct {
	reading string // what happens here, and what in a crontab
	advice  string // how to get what was probably meant
	keep    string // an expression with the present ticks that does not have this difference
}

// expression is the five fields of a valid schedule, as they were written.
type expression []string

func (e expression) String() string { return strings.Join(e, " ") }

func (e expression) beginsWithStar(field int) bool { return strings.ContainsAny(e[field][:1], "*?") }

func (e expression) with(field int, text string) expression {
	changed := slices.Clone(e)
	changed[field] = text
	return changed
}

// withoutStars writes a range for the star that begins any of these fields.
func (e expression) withoutStars(places ...int) expression {
	for _, i := range places {
		if e.beginsWithStar(i) {
			e = e.with(i, fmt.Sprintf("%d-%d%s", fields[i].first, fields[i].last, e[i][1:]))
		}
	}
	return e
}

// crontabDifferences returns the ways in which a crontab in the same zone would give a valid schedule other ticks from now on.
func crontabDifferences(text string, zone *time.Location, now int64) []crontabDifference {
	e := expression(strings.Fields(text))
	s, err := Parse(text, zone)
	if err != nil || len(e) != len(fields) {
		return nil
	}
	var differences []crontabDifference
	if d, differs := e.differenceInDays(s.calendar); differs {
		differences = append(differences, d)
	}
	if d, differs := e.differenceInClockChanges(s, now); differs {
		differences = append(differences, d)
	}
	return differences
}

// differenceInDays applies a crontab's rule that a day must match both fields if one of them begins with a star.
func (e expression) differenceInDays(c calendar) (d crontabDifference, differs bool) {
	if !c.eitherDay || (!e.beginsWithStar(dayField) && !e.beginsWithStar(weekdayField)) {
		return d, false
	}
	crontab := c
	crontab.eitherDay = false
	if c.hasSameDates(crontab) {
		return d, false
	}
	return crontabDifference{
		reading: fmt.Sprintf("it ticks on days that match either field, %d a year, where a crontab would need both, %d a year",
			c.datesPerYear(), crontab.datesPerYear()),
		advice: e.adviceForDays(crontab),
		keep:   e.withoutStars(dayField, weekdayField).String(),
	}, true
}

// adviceForDays says how to get the days that match both fields.
func (e expression) adviceForDays(crontab calendar) string {
	byWeekday := e.with(dayField, "*")
	byDay := e.with(weekdayField, "*")
	byWeek := byWeekday.with(weekdayField, nthWeekdayItems(crontab))
	for _, candidate := range []expression{byWeekday, byDay, byWeek} {
		if s, err := Parse(candidate.String(), nil); err == nil && s.calendar.hasSameDates(crontab) {
			return "for a crontab's days, write " + candidate.String()
		}
	}
	return fmt.Sprintf("for a crontab's days, write %s and let the handler skip days of the month other than %s; "+
		"MON#1,MON#3 is a month's first and third Monday", byWeekday, e[dayField])
}

// nthWeekdayItems returns items such as SUN#1, for the calendar's days of the week in the weeks whose first day it has.
func nthWeekdayItems(c calendar) string {
	var items []string
	for weekday, name := range fields[weekdayField].names {
		for nth := 1; nth <= 5; nth++ {
			if c.weekdays.has(weekday) && c.days.has(7*(nth-1)+1) {
				items = append(items, fmt.Sprintf("%s#%d", strings.ToUpper(name), nth))
			}
		}
	}
	return strings.Join(items, ",")
}

// differenceInClockChanges applies a crontab's rule that a schedule follows the clocks if its minute or hour begins with
// a star. Here it does so if it has all hours.
func (e expression) differenceInClockChanges(s *Schedule, now int64) (d crontabDifference, differs bool) {
	followsHere := s.calendar.hours == allHours
	followsInCrontab := e.beginsWithStar(minuteField) || e.beginsWithStar(hourField)
	if followsHere == followsInCrontab || !s.meetsClockChange(now) {
		return d, false
	}
	const (
		following = "leaves out a time that the clocks skip, and ticks twice at one that they repeat"
		naming    = "makes up for a time that the clocks skip, and ticks once at one that they repeat"
		reading   = "it %s, where a crontab %s"
	)
	d.advice = "for an even pace, use @every or a Location without daylight saving"
	if followsHere {
		d.reading = fmt.Sprintf(reading, following, naming)
		d.keep = e.with(hourField, "*").String()
	} else {
		d.reading = fmt.Sprintf(reading, naming, following)
		d.keep = e.withoutStars(minuteField, hourField).String()
	}
	return d, true
}

// meetsClockChange reports whether the two rules for a change of the clocks give other ticks in the next cycle of years.
func (s *Schedule) meetsClockChange(now int64) bool {
	horizon := now + cycleYears*366*day
	for _, change := s.period(now); change < horizon; _, change = s.period(change) {
		if s.nextShown(change-1) != s.nextReached(change-1) {
			return true
		}
	}
	return false
}

func (c calendar) hasSameDates(other calendar) bool {
	for date := range cycleDates {
		if c.matches(date) != other.matches(date) {
			return false
		}
	}
	return true
}

// datesPerYear returns the average, rounded down.
func (c calendar) datesPerYear() int {
	n := 0
	for date := range cycleDates {
		if c.matches(date) {
			n++
		}
	}
	return n / cycleYears
}
