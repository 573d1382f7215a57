// Package notation reads and writes times, sizes and text as the command and the web page show them.
package notation

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/kafka"
)

// MaxLikelyMillis is the least number that is too large for milliseconds since 1970.
const MaxLikelyMillis = kafka.MaxLikelyMillis

// ParseTime returns the ms since 1970 of an ISO 8601 time, or of such a number. Without a zone a time is in UTC.
func ParseTime(s string) (int64, error) {
	switch ms, err := kafka.ParseMillis(s); {
	case err == nil:
		return ms, nil
	case !errors.Is(err, kafka.ErrNotANumber):
		return ms, fmt.Errorf("%w; write milliseconds since 1970, or a time like 2026-03-01T03:00:00Z", err)
	}
	s = strings.Replace(strings.ToUpper(s), " ", "T", 1)
	for _, clock := range []string{"T15:04:05", "T15:04", ""} {
		for _, zone := range []string{"Z07:00", "", "Z0700", "Z07", " Z07:00", " Z0700", " UTC"} {
			if t, err := time.Parse(time.DateOnly+clock+zone, s); err == nil && t.Unix() < 0 {
				return 0, errors.New("the time is before 1970")
			} else if err == nil && (clock != "" || zone == "") {
				return t.UnixMilli(), nil
			}
		}
	}
	return 0, errors.New("want a time like 2026-03-01T03:00:00Z, or milliseconds since 1970")
}

// durationParts splits off the days, and the letters P and T of ISO 8601. There, M before T would mean months.
var durationParts = regexp.MustCompile(`^(?:p(?:(\d{1,5})d)?(?:t(\d.*))?|(?:(\d{1,5})d)?(\d.*)?)$`)

// maybeMonths matches a capital M that follows neither hours nor the T of ISO 8601.
var maybeMonths = regexp.MustCompile(`^[^HhTt]*M($|\d)`)

// ParseDuration returns the ms of a duration like 90m or 2d12h, or like P2DT12H as Kafka's tools take it. It refuses 6M, which may mean
// months, and parts of a millisecond.
func ParseDuration(s string) (int64, error) {
	invalid := errors.New("want a duration like 90m, 2d or PT1H30M")
	m := durationParts.FindStringSubmatch(strings.ToLower(s))
	if m == nil || strings.Join(m[1:], "") == "" {
		return 0, invalid
	}
	days, _ := strconv.ParseInt(m[1]+m[3], 10, 64)
	rest, err := time.ParseDuration("0s" + m[2] + m[4])
	switch {
	case err != nil:
		return 0, invalid
	case maybeMonths.MatchString(s):
		return 0, errors.New("the unit M may mean months; write minutes like 6m, and days like 180d")
	case rest%time.Millisecond != 0:
		return 0, errors.New("want whole milliseconds")
	}
	return days*humanize.Day.Milliseconds() + rest.Milliseconds(), nil
}

// FormatAge returns a span of ms roughly, such as "3 minutes". It returns "" for 0.
func FormatAge(ms int64) string {
	switch {
	case ms <= 0:
		return ""
	case ms < 1000:
		return strconv.FormatInt(ms, 10) + " ms"
	}
	return strings.TrimSpace(humanize.RelTime(time.UnixMilli(0), time.UnixMilli(min(ms, maxAgeMillis)), "", ""))
}

// maxAgeMillis is within the range of a time.Duration.
const maxAgeMillis = 250 * 365 * 24 * 3600 * 1000

// FormatSpan returns a span of ms such as "59ms" or "2.5s". From a minute on it is FormatAge.
func FormatSpan(ms int64) string {
	if ms >= time.Minute.Milliseconds() {
		return FormatAge(ms)
	}
	span := time.Duration(max(ms, 0)) * time.Millisecond
	if span > time.Second {
		span = span.Round(100 * time.Millisecond)
	}
	return span.String()
}

// FormatRelative returns a time such as "in 3 minutes" or "2 hours ago". Both times are in ms since 1970.
func FormatRelative(ms, now int64) string {
	switch {
	case ms > now+999:
		span := min(ms-now, maxAgeMillis)
		return "in " + FormatAge(span+span/100) // FormatAge rounds down, and a wait of two days has not become one after a second
	case ms < now-999:
		return FormatAge(now-max(ms, 0)) + " ago"
	}
	return "now"
}
