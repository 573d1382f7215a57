package cron

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// Parse reads a schedule in a time zone; nil: UTC. Its errors match stream.ErrInvalidConfig.
//
// An expression has five fields: minute (0-59), hour (0-23), day of the month (1-31), month (1-12 or JAN-DEC) and day
// of the week (0-7 or SUN-SAT; 0 and 7 are Sunday). A field is a list, separated by commas, of these:
//
//	5       one value
//	1-5     a range
//	*       all values; ? means the same
//	*/15    every 15th value; also 10-40/15, and 10/15 for 10 to the last
//
// The fields for the day take these items too:
//
//	L       day of the month: the last; L-2 is two days before the last
//	FRIL    day of the week: the month's last Friday; also 5L and FRI#L
//	FRI#2   day of the week: the month's second Friday; also 5#2
//
// If neither field for the day is *, a day that matches one of them counts. That includes a field such as */7, which a
// crontab treats as *; Run and a Scheduler log a warning if that changes the ticks. An expression that no date matches,
// such as one for February 30, is an error.
//
// @yearly (or @annually), @monthly, @weekly, @daily (or @midnight) and @hourly tick when that period begins; a week
// begins on Sunday. "@every 1h30m" ticks at the multiples of a duration since 1970 UTC, whatever the zone, so restarts
// do not shift it. The duration is in whole seconds.
//
// # Differences from a crontab
//
// A few schedules tick differently here than in Vixie cron or cronie, even in the same zone. For example, "0 0 */2 * MON" ticks here
// on odd days and on Mondays, but in a crontab only on Mondays with an odd date. Such a schedule logs a warning, which gives
// both readings, what to write instead, and a spelling that keeps the present ticks without a warning. Run and Open warn at each
// start, and Set warns when a job is new or has changed.
//
// "0 3 * * *" ticks at 3:00 UTC, unless the job has a Location. In Vixie cron it ticks at 3:00 in the host's zone. So if the variable TZ
// names another zone than UTC, Run and Set warn once of such a job. time.Local is an error if Go could not load the zone of TZ.
//
// These differences cause no warning:
//
//   - Of the ticks while the program is down, the latest one is enqueued at the next start. In Vixie cron they are lost.
//   - "*/90 * * * *", "0 0 30 2 *" and "@reboot" are errors. In Vixie cron they tick every hour, never, and at the start.
//
// As in a crontab, "0 0 31 * *" leaves out the short months, and "*/7" in the minutes begins again each hour. If you come from
// Quartz, note that there is no field for seconds or years, that 1 is Monday, and that W is an error. "@every 24h" ticks at midnight
// UTC in any zone.
func Parse(expression string, zone *time.Location) (*Schedule, error) {
	s, err := parse(strings.Fields(strings.ToLower(expression)))
	if err == nil && s.interval == 0 {
		err = client.CheckLocalZone(zone)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: schedule %q: %w", stream.ErrInvalidConfig, expression, err)
	}
	s.zone = cmp.Or(zone, time.UTC)
	return s, nil
}

var shorthands = map[string]string{
	"@yearly":   "0 0 1 1 *",
	"@annually": "0 0 1 1 *",
	"@monthly":  "0 0 1 * *",
	"@weekly":   "0 0 * * 0",
	"@daily":    "0 0 * * *",
	"@midnight": "0 0 * * *",
	"@hourly":   "0 * * * *",
}

func parse(words []string) (*Schedule, error) {
	switch {
	case len(words) == 0:
		return nil, errors.New("it is empty")
	case words[0] == "@every":
		return parseInterval(strings.Join(words[1:], " "))
	case len(words) == 1 && shorthands[words[0]] != "":
		return parseFields(strings.Fields(shorthands[words[0]]))
	case strings.HasPrefix(words[0], "@"):
		return nil, errors.New("want @yearly, @monthly, @weekly, @daily or @hourly alone, or @every with a duration")
	case strings.Contains(words[0], "tz="):
		return nil, errors.New("the time zone is not part of the expression: set Job.Location")
	case len(words) != 5:
		return nil, fmt.Errorf("want 5 fields (minute, hour, day of the month, month, day of the week), not %d", len(words))
	}
	return parseFields(words)
}

func parseInterval(text string) (*Schedule, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d < time.Second || d%time.Second != 0 {
		return nil, errors.New("@every takes a positive duration in whole seconds, such as 30s or 1h30m")
	}
	return &Schedule{interval: int64(d / time.Second)}, nil
}

func parseFields(words []string) (*Schedule, error) {
	var c calendar
	sets := [len(fields)]*set{&c.minutes, &c.hours, &c.days, &c.months, &c.weekdays}
	for i, f := range fields {
		for item := range strings.SplitSeq(words[i], ",") {
			into, parse := sets[i], f.parseItem
			switch {
			case into == &c.days && strings.HasPrefix(item, "l"):
				into, parse = &c.lastDays, parseLastDay
			case into == &c.weekdays && (strings.Contains(item, "#") || strings.HasSuffix(item, "l")):
				into, parse = &c.nthWeekdays, f.parseNthWeekday
			}
			values, err := parse(item)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", f.name, err)
			}
			*into |= values
		}
	}
	if c.weekdays.has(secondSunday) {
		c.weekdays &^= 1 << secondSunday
		c.weekdays |= 1 << time.Sunday
	}
	c.eitherDay = !isWildcard(words[2]) && !isWildcard(words[4])
	if !c.hasDate() {
		return nil, errors.New("none of its months has such a day")
	}
	return &Schedule{calendar: c}, nil
}

// parseLastDay reads L or L-n, for calendar.lastDays.
func parseLastDay(item string) (set, error) {
	if item == "l" {
		return 1, nil
	}
	if text, ok := strings.CutPrefix(item, "l-"); ok {
		if before, ok := parseNumber(text, 0, 30); ok {
			return 1 << before, nil
		}
	}
	return 0, fmt.Errorf("%q is not L, or L- with a number up to 30", item)
}

// parseNthWeekday reads an item such as FRI#2, FRI#L or FRIL, for calendar.nthWeekdays.
func (f field) parseNthWeekday(item string) (set, error) {
	dayText, nthText, hasNumber := strings.Cut(item, "#")
	if !hasNumber {
		dayText, nthText = strings.TrimSuffix(item, "l"), "l"
	}
	if dayText == "" {
		return 0, fmt.Errorf("%q needs a day before it, as in FRIL or FRI#2", item)
	}
	weekday, err := f.parseValue(dayText)
	if err != nil {
		return 0, err
	}
	nth := lastInMonth
	if nthText != "l" {
		var ok bool
		if nth, ok = parseNumber(nthText, 1, 5); !ok {
			return 0, fmt.Errorf("%q after # is not L, or a number from 1 to 5", nthText)
		}
	}
	return 1 << nthWeekday(nth, time.Weekday(weekday%secondSunday)), nil
}

func isWildcard(text string) bool { return text == "*" || text == "?" || text == "*/1" }

// field describes one of the five fields.
type field struct {
	name        string
	first, last int
	names       []string // of the values from first on
}

// secondSunday is Sunday's other number, which lets a range end with it.
const secondSunday = 7

var fields = [...]field{
	{"minute", 0, 59, nil},
	{"hour", 0, 23, nil},
	{"day of the month", 1, 31, nil},
	{"month", 1, 12, strings.Fields("jan feb mar apr may jun jul aug sep oct nov dec")},
	{"day of the week", 0, 6, strings.Fields("sun mon tue wed thu fri sat")},
}

func (f field) isWeekday() bool { return slices.Contains(f.names, "sun") }

// parseItem reads one item of a list.
func (f field) parseItem(item string) (set, error) {
	span, stepText, hasStep := strings.Cut(item, "/")
	from, to, err := f.parseRange(span, hasStep)
	if err != nil {
		return 0, err
	}
	step := 1
	if hasStep {
		// A longer step would not do what it seems to: */90 in the minutes is every hour.
		longest := f.last - f.first + 1
		var ok bool
		if step, ok = parseNumber(stepText, 1, longest); !ok {
			return 0, fmt.Errorf("the step %q is not a number from 1 to %d", stepText, longest)
		}
	}
	var values set
	for v := from; v <= to; v += step {
		values |= 1 << v
	}
	return values, nil
}

// parseRange reads the part before the step. With a step, a single value starts a range to the field's end.
func (f field) parseRange(text string, hasStep bool) (from, to int, err error) {
	if isWildcard(text) {
		return f.first, f.last, nil
	}
	fromText, toText, isRange := strings.Cut(text, "-")
	if from, err = f.parseValue(fromText); err != nil {
		return 0, 0, err
	}
	switch {
	case !isRange && hasStep:
		return from, max(from, f.last), nil
	case !isRange:
		return from, from, nil
	}
	if to, err = f.parseValue(toText); err != nil {
		return 0, 0, err
	}
	if f.isWeekday() && to == 0 && from > 0 {
		to = secondSunday
	}
	if to < from {
		return 0, 0, fmt.Errorf("the range %q ends before it begins: list its two parts", text)
	}
	return from, to, nil
}

func (f field) parseValue(text string) (int, error) {
	if i := slices.Index(f.names, text); i >= 0 {
		return f.first + i, nil
	}
	last := f.last
	if f.isWeekday() {
		last = secondSunday
	}
	if n, ok := parseNumber(text, f.first, last); ok {
		return n, nil
	}
	if f.names != nil {
		return 0, fmt.Errorf("%q is not a number from %d to %d, or a name such as %s", text, f.first, last, f.names[0])
	}
	return 0, fmt.Errorf("%q is not a number from %d to %d", text, f.first, last)
}

func parseNumber(text string, first, last int) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 8)
	return int(n), err == nil && first <= int(n) && int(n) <= last
}
