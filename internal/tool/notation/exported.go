package notation

import (
	"cmp"
	"errors"
	"math/big"
	"regexp"
	"strings"
	"time"
)

// This file reads the times in exported data, and exported_calendar.go those that are written as a date.

// TimeFormat settles what the text of a time leaves open: the unit of a number, or the order of a date.
type TimeFormat int

// The formats. Each accepts the times that are clear without it too.
const (
	AnyClearTime TimeFormat = iota
	UnixSeconds
	UnixMillis
	UnixMicros
	UnixNanos
	SpreadsheetDays // since 30 December 1899, in local time
	JulianDays      // as SQLite's julianday returns them
	DayFirst
	MonthFirst
	YearFirst
)

// Occurrence chooses between the two instants of a local time that repeats when clocks go back.
type Occurrence int

// The occurrences.
const (
	OnlyOccurrence Occurrence = iota // a time that repeats is an error
	EarlierOccurrence
	LaterOccurrence
)

// The errors of TimeReader.Read to which a caller may add a hint.
var (
	ErrUnclearUnit  = errors.New("the number's unit is unclear")
	ErrUnclearOrder = errors.New("the order of day, month and year is unclear")
	ErrUnclearZone  = errors.New("the zone's name does not settle its offset")
	ErrRepeatedTime = errors.New("the time occurs twice in its zone, since the clocks went back")
	ErrBefore1970   = errors.New("a record's timestamp cannot be before 1970")
)

var (
	errNoTime     = errors.New("want a time like 2026-03-01 03:00:00+01:00, or a Unix time")
	errNoSuchTime = errors.New("there is no such date or time of day")
	errAfter9999  = errors.New("the time is after the year 9999")
)

// TimeReader reads times as databases, logs and spreadsheets export them. It refuses a text that has two likely meanings.
type TimeReader struct {
	Format   TimeFormat
	Zone     *time.Location // of the times that have no offset; nil: UTC
	Repeated Occurrence
	// AllowsEarly accepts a time before 1970, as for a birthday. A negative number needs a Format.
	AllowsEarly bool
}

// ExportedTime is a time that a TimeReader has read.
type ExportedTime struct {
	Millis    int64 // since 1970, rounded down
	LacksZone bool  // the text has no zone, so the reader's was used
	// Rest is what the rounding has cut off.
	Rest time.Duration
	// Zone is that of a date, in which it has the day that the text has. It may be nil.
	Zone *time.Location
}

// Time returns the time in its Zone. It is in UTC without one, and if RFC 3339 cannot write the offset.
func (t ExportedTime) Time() time.Time {
	instant := time.UnixMilli(t.Millis).Add(t.Rest).In(cmp.Or(t.Zone, time.UTC))
	if _, seconds := instant.Zone(); seconds%60 != 0 {
		return instant.UTC()
	}
	return instant
}

const (
	maxTimeText     = 128
	dayMillis       = 24 * 3600 * 1000
	year1Millis     = -62135596800000
	year10000Millis = 253402300800000
)

var (
	decimalNumber = regexp.MustCompile(`^[-+]?\d+(\.\d+)?([eE][-+]?\d{1,2})?$`)
	// roundedNumber is how a spreadsheet saves a long number, of which it keeps six digits.
	roundedNumber = regexp.MustCompile(`^\d(\.\d{1,5})?E\+\d\d$`)
	// dotNetDate has milliseconds in UTC, whatever offset follows them.
	dotNetDate = regexp.MustCompile(`^/Date\((-?\d+)([-+]\d{4})?\)/$`)
)

// Read returns the time that a text stands for. It is in the years 1970 to 9999, unless the reader AllowsEarly.
func (r TimeReader) Read(text string) (ExportedTime, error) {
	if len(text) > maxTimeText {
		return ExportedTime{}, errNoTime
	}
	r.Zone = cmp.Or(r.Zone, time.UTC)
	text = strings.Join(strings.Fields(text), " ") // this replaces no-break spaces too
	if m := dotNetDate.FindStringSubmatch(text); m != nil {
		text, r.Format = m[1], UnixMillis
	}
	read := r.readCalendar
	if decimalNumber.MatchString(text) {
		read = r.readNumber
	}
	switch t, err := read(text); {
	case err != nil:
		return ExportedTime{}, err
	case t.Millis < 0 && !r.AllowsEarly:
		return ExportedTime{}, ErrBefore1970
	case t.Millis >= year10000Millis:
		return ExportedTime{}, errAfter9999
	default:
		if t.LacksZone {
			t.Zone = r.Zone
		}
		return t, nil
	}
}

// scale converts the numbers of a format to milliseconds since 1970.
type scale struct {
	millis, per int64 // one unit has millis/per milliseconds
	zero        int64 // the time of the number 0
}

var scales = map[TimeFormat]scale{
	UnixSeconds: {1000, 1, 0}, UnixMillis: {1, 1, 0}, UnixMicros: {1, 1e3, 0}, UnixNanos: {1, 1e6, 0},
	SpreadsheetDays: {dayMillis, 1, -25569 * dayMillis},
	JulianDays:      {dayMillis, 1, -2440587.5 * dayMillis},
}

// unitByDigits has the unit in which a number of that many digits is a time from 1973 to 2286. It leaves out nanoseconds of 18 digits,
// which are before 2001, since today's ticks of .NET and Windows have as many.
var unitByDigits = map[int]TimeFormat{
	9: UnixSeconds, 10: UnixSeconds, 12: UnixMillis, 13: UnixMillis, 15: UnixMicros, 16: UnixMicros, 19: UnixNanos,
}

// readNumber reads a text that matches decimalNumber. It computes with fractions, since floating point would be off by a millisecond.
func (r TimeReader) readNumber(text string) (ExportedTime, error) {
	number, _ := new(big.Rat).SetString(text)
	_, hasUnit := scales[r.Format]
	switch isNegative := number.Sign() < 0; {
	case isNegative && !r.AllowsEarly:
		return ExportedTime{}, ErrBefore1970
	case isNegative && !hasUnit:
		return ExportedTime{}, ErrUnclearUnit
	case hasUnit:
		return r.convert(number, r.Format)
	}
	unit, isUnixTime := unitByDigits[len(floor(number).String())]
	isDate := compactTime.MatchString(text)
	switch {
	case roundedNumber.MatchString(text):
		return ExportedTime{}, errors.New("a spreadsheet seems to have rounded the number; export it with all its digits")
	case isDate && (!isUnixTime || r.Format == YearFirst):
		return r.readCalendar(text)
	case isUnixTime && !isDate:
		return r.convert(number, unit)
	}
	return ExportedTime{}, ErrUnclearUnit
}

func (r TimeReader) convert(number *big.Rat, unit TimeFormat) (ExportedTime, error) {
	s := scales[unit]
	exact := new(big.Rat).Mul(number, big.NewRat(s.millis, s.per))
	if s.millis == dayMillis { // a decimal fraction of a day is only near its time, and often below it
		exact.Add(exact, big.NewRat(1, 2))
	}
	sinceZero := floor(exact)
	if sinceZero.Cmp(big.NewInt(year10000Millis-s.zero)) >= 0 {
		return ExportedTime{}, errAfter9999
	}
	if sinceZero.Cmp(big.NewInt(year1Millis-s.zero)) < 0 && r.AllowsEarly {
		return ExportedTime{}, errNoSuchTime
	}
	millis := s.zero + sinceZero.Int64()
	if unit == SpreadsheetDays {
		return r.inZone(time.UnixMilli(millis), "")
	}
	t := ExportedTime{Millis: millis}
	if s.millis != dayMillis {
		rest := exact.Sub(exact, new(big.Rat).SetInt(sinceZero))
		t.Rest = time.Duration(floor(rest.Mul(rest, big.NewRat(int64(time.Millisecond), 1))).Int64())
	}
	return t, nil
}

func floor(number *big.Rat) *big.Int { return new(big.Int).Div(number.Num(), number.Denom()) }
