package notation

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The patterns are for text in upper case, with single spaces.
var (
	// compactTime is a time without separators, such as 20260301T030000Z.
	compactTime = regexp.MustCompile(`^((?:19|20)\d\d)(0[1-9]|1[0-2])([0-3]\d)(?:[T _]?([0-2]\d)([0-5]\d)([0-6]\d)?(\D.*)?)?$`)
	// timeOfDay has the groups hour, minute, second, fraction, and the A or P of AM or PM.
	timeOfDay = regexp.MustCompile(`(?: AT |[T :_])(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?)?(?: ?([AP])M\b)?`)
	// lateYear is a year after the time of day, as date and git print it.
	lateYear = regexp.MustCompile(` \d{4}\b`)
	// zoneOffset has the groups sign, hours and minutes. A name may follow, as Go, Java and JavaScript print it.
	zoneOffset = regexp.MustCompile(`^(?:Z|UTC?|GMT|(?:UTC|GMT)?([-+])([01]\d|\d\b)(?::?([0-5]\d))?` +
		`(?: [A-Z]{3,5}| [-+]\d+)?)(?: \(.+\)|\[.+\]| M=[-+][\d.]+)?$`)
	zoneName   = regexp.MustCompile(`^(?:[A-Z]{3,5}|[A-Z]+/[A-Z_/-]+)$`)
	dateNumber = regexp.MustCompile(`^(\d\d?|\d{4})(?:ST|ND|RD|TH)?$`)
)

// readCalendar reads a date, which a time of day and a zone may follow.
func (r TimeReader) readCalendar(text string) (ExportedTime, error) {
	text = strings.ToUpper(text)
	if strings.HasPrefix(text, "[") { // as in an access log
		text = strings.TrimSuffix(text[1:], "]")
	}
	if m := compactTime.FindStringSubmatch(text); m != nil {
		text = fmt.Sprintf("%s-%s-%s %02s:%02s:%02s%s", m[1], m[2], m[3], m[4], m[5], m[6], m[7])
	}
	date, zone := text, ""
	clock := timeOfDay.FindStringSubmatch(text)
	if clock != nil {
		date, zone, _ = strings.Cut(text, clock[0])
		year := lateYear.FindString(zone)
		date += year
		zone = strings.TrimSpace(strings.Replace(zone, year, "", 1))
	}
	midnight, err := r.readDate(date)
	if err != nil {
		return ExportedTime{}, err
	}
	sinceMidnight, err := readTimeOfDay(clock)
	if err != nil {
		return ExportedTime{}, err
	}
	t, err := r.inNamedZone(midnight.Add(sinceMidnight), zone)
	if clock != nil {
		t.Rest = time.Duration(numberOf((clock[4] + "000000000")[3:9]))
	}
	return t, err
}

// inNamedZone returns the instant of a local time, after which the text has this zone, offset, or nothing.
func (r TimeReader) inNamedZone(local time.Time, zone string) (ExportedTime, error) {
	if m := zoneOffset.FindStringSubmatch(zone); m != nil {
		offset := time.Duration(60*numberOf(m[2])+numberOf(m[3])) * time.Minute
		if m[1] == "-" {
			offset = -offset
		}
		return ExportedTime{Millis: local.Add(-offset).UnixMilli(), Zone: time.FixedZone("", int(offset.Seconds()))}, nil
	}
	if zone != "" && !zoneName.MatchString(zone) {
		return ExportedTime{}, errNoTime
	}
	return r.inZone(local, zone)
}

// readDate returns the start of a date in UTC. Even 31/12/2026 needs a format, or else an import would stop halfway, at 01/02/2027.
func (r TimeReader) readDate(text string) (time.Time, error) {
	parts := strings.FieldsFunc(text, func(c rune) bool { return strings.ContainsRune(" ,./-", c) })
	if len(parts) == 4 && isWeekday(parts[0]) {
		parts = parts[1:]
	}
	if len(parts) != 3 || text[0] == '-' {
		return time.Time{}, errNoTime
	}
	named := -1 // the index of the month's name
	for i, part := range parts {
		if m := dateNumber.FindStringSubmatch(part); m != nil {
			parts[i] = m[1]
		} else if month := monthOf(part); month != 0 && named < 0 && i < 2 {
			parts[i], named = strconv.Itoa(month), i
		} else {
			return time.Time{}, errNoTime
		}
	}
	switch {
	case named == 0:
		return dateOf(parts[2], parts[0], parts[1])
	case len(parts[0]) == 4:
		return dateOf(parts[0], parts[1], parts[2])
	case r.Format == DayFirst, named == 1 && len(parts[2]) == 4:
		return dateOf(parts[2], parts[1], parts[0])
	case r.Format == MonthFirst && named < 0:
		return dateOf(parts[2], parts[0], parts[1])
	case r.Format == YearFirst:
		return dateOf(parts[0], parts[1], parts[2])
	}
	return time.Time{}, ErrUnclearOrder
}

// dateOf returns the start of a date in UTC. A year of two digits is from 1969 to 2068.
func dateOf(year, month, day string) (time.Time, error) {
	layout := "2006-1-2"
	if len(year) == 2 {
		layout = "06-1-2"
	}
	t, err := time.Parse(layout, year+"-"+month+"-"+day)
	if err != nil {
		return t, errNoSuchTime
	}
	return t, nil
}

// monthOf returns the number of a month's English name, or 0.
func monthOf(word string) int {
	for month := time.January; month <= time.December; month++ {
		if abbreviates(word, month.String()) {
			return int(month)
		}
	}
	return 0
}

func isWeekday(word string) bool {
	for day := time.Sunday; day <= time.Saturday; day++ {
		if abbreviates(word, day.String()) {
			return true
		}
	}
	return false
}

func abbreviates(word, name string) bool {
	return 3 <= len(word) && len(word) <= len(name) && strings.EqualFold(word, name[:len(word)])
}

// readTimeOfDay converts a match of timeOfDay. No match means midnight.
func readTimeOfDay(match []string) (time.Duration, error) {
	if match == nil {
		return 0, nil
	}
	hour, minute := numberOf(match[1]), numberOf(match[2])
	second, milli := numberOf(match[3]), numberOf((match[4] + "000")[:3])
	half := match[5]
	if hour > 23 || minute > 59 || second > 60 || (half != "" && hour > 12) {
		return 0, errNoSuchTime
	}
	if half != "" {
		hour %= 12
	}
	if half == "P" {
		hour += 12
	}
	if second == 60 { // Unix time has no leap seconds
		second, milli = 59, 999
	}
	return time.Duration(((hour*60+minute)*60+second)*1000+milli) * time.Millisecond, nil
}

// numberOf returns the value of a few digits, or 0 for none.
func numberOf(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}

// inZone returns the instant at which the clocks of the reader's zone show what local is in UTC. name is what the text calls its zone,
// or "". A name such as CST means several zones, so it must be one that the reader's zone has at that instant.
func (r TimeReader) inZone(local time.Time, name string) (ExportedTime, error) {
	var instants []int64
	for _, shift := range []time.Duration{-24 * time.Hour, 24 * time.Hour} { // to get the offsets before and after a change
		_, offset := local.Add(shift).In(r.Zone).Zone()
		instant := local.Add(-time.Duration(offset) * time.Second)
		abbreviation, actual := instant.In(r.Zone).Zone()
		fitsName := name == "" || strings.EqualFold(name, abbreviation) || strings.EqualFold(name, r.Zone.String())
		if actual == offset && fitsName {
			instants = append(instants, instant.UnixMilli())
		}
	}
	instants = slices.Compact(instants)
	switch {
	case len(instants) == 0 && name != "":
		return ExportedTime{}, ErrUnclearZone
	case len(instants) == 0 && local.UnixMilli()%dayMillis == 0: // the clocks skip midnight, and the day begins at that change
		_, change := local.Add(-24 * time.Hour).In(r.Zone).ZoneBounds()
		return ExportedTime{Millis: change.UnixMilli(), LacksZone: true}, nil
	case len(instants) == 0:
		return ExportedTime{}, fmt.Errorf("the time does not occur in %s, since the clocks went forward", r.Zone)
	case len(instants) == 1 || r.Repeated == EarlierOccurrence:
		return ExportedTime{Millis: instants[0], LacksZone: name == ""}, nil
	case r.Repeated == LaterOccurrence:
		return ExportedTime{Millis: instants[1], LacksZone: name == ""}, nil
	}
	return ExportedTime{}, ErrRepeatedTime
}
