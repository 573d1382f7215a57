package kafka

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"
)

// The range of numbers that are accepted as milliseconds since 1970: from March 1973 to November 2286. Today's time in any other
// unit lies outside it.
const (
	minLikelyMillis = 1e11
	MaxLikelyMillis = 1e13
)

// The errors of ParseMillis to which a caller may add a more specific hint.
var (
	ErrNotANumber     = errors.New("want milliseconds since 1970")
	ErrMillisTooSmall = errors.New("the number is too small for milliseconds since 1970, and may be in seconds")
)

// decimalNumber matches a number as it is printed by languages that compute times in floating point.
var decimalNumber = regexp.MustCompile(`^\d+(\.\d+)?([eE][-+]?\d+)?$`)

// ParseMillis reads milliseconds since 1970, and drops a fraction. It refuses a number that is more likely a time in
// another unit, or a date without dashes.
func ParseMillis(text string) (int64, error) {
	if ms, err := strconv.ParseInt(text, 10, 64); err == nil {
		return ms, checkMillis(ms)
	}
	if !decimalNumber.MatchString(text) {
		return 0, ErrNotANumber
	}
	number, err := strconv.ParseFloat(text, 64)
	if err != nil || number >= 1<<62 {
		return 0, errors.New("the number is too large for milliseconds since 1970")
	}
	if 0 < number && number < 1 {
		return 0, ErrMillisTooSmall // it must not pass as 0
	}
	return int64(number), checkMillis(int64(number))
}

func checkMillis(ms int64) error {
	if ms != 0 && ms < minLikelyMillis {
		return ErrMillisTooSmall
	}
	year := time.UnixMilli(ms).UTC().Year()
	if ms >= MaxLikelyMillis {
		return fmt.Errorf("the number is too large: it means the year %d, and may be in micro- or nanoseconds", year)
	}
	if ms/1e10 == 20 && !asDate(ms).IsZero() {
		return fmt.Errorf("the number means the year %d, but looks like a date without dashes", year)
	}
	return nil
}

// asDate reads digits such as 202603010300 as a date, with or without a time of day. It returns zero if they are none.
func asDate(number int64) time.Time {
	digits := strconv.FormatInt(number, 10)
	for _, layout := range []string{"20060102", "200601021504", "20060102150405"} {
		if t, err := time.Parse(layout, digits); err == nil {
			return t
		}
	}
	return time.Time{}
}

// ParseDue reads the value of HeaderDue in a record with that timestamp.
//
// It refuses what ParseMillis refuses, with one exception. stream.NotBefore accepts any time, and its first version wrote each
// time as a bare integer. So a bare integer is refused only if it is a likely due time in another unit, and not a likely one in
// milliseconds. An integer with a sign is never refused; see FormatDue.
func ParseDue(text string, timestamp int64) (int64, error) {
	ms, err := ParseMillis(text)
	if err == nil {
		return ms, nil
	}
	ms, notAnInteger := strconv.ParseInt(text, 10, 64)
	if notAnInteger != nil {
		return 0, err
	}
	if text[0] == '+' || isNear(ms, timestamp) || !isInAnotherUnit(ms, timestamp) {
		return ms, nil
	}
	return 0, err
}

// FormatDue returns a value of HeaderDue that ParseDue accepts in any record. The few times that could be taken for
// another unit get a plus sign.
func FormatDue(ms int64) []byte {
	var text []byte
	if checkMillis(ms) != nil && isInAnotherUnit(ms, NoTimestamp) {
		text = []byte("+")
	}
	return strconv.AppendInt(text, ms, 10)
}

// A due time is near a record's timestamp if it lies at most so many years before or after it.
const yearsBefore, yearsAfter = 10, 30

// isNear reports whether a due time is near the timestamp, in whatever century. A fake clock often begins in 1970.
func isNear(ms, timestamp int64) bool {
	years := time.UnixMilli(ms).UTC().Year() - time.UnixMilli(timestamp).UTC().Year()
	return timestamp != NoTimestamp && -yearsBefore <= years && years <= yearsAfter
}

// isInAnotherUnit reports whether a number is a likely due time when it is read as seconds, microseconds, nanoseconds or a date.
// A likely due time lies in this century. If the record's timestamp lies in this century too, the due time must also be near it.
func isInAnotherUnit(number, timestamp int64) bool {
	first, last := 2000, 2099
	if year := time.UnixMilli(timestamp).UTC().Year(); first <= year && year <= last {
		first = max(first, year-yearsBefore)
		last = min(last, year+yearsAfter)
	}
	asSeconds := time.Unix(min(max(number, 0), MaxLikelyMillis), 0) // more could overflow
	readings := []time.Time{asSeconds, time.UnixMicro(number), time.Unix(0, number), asDate(number)}
	return slices.ContainsFunc(readings, func(t time.Time) bool {
		year := t.UTC().Year()
		return first <= year && year <= last
	})
}
