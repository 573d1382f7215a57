package main

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
)

// parseTime returns the ms since 1970 of an ISO 8601 time, or of such a number. Without a zone a time is in UTC.
func parseTime(s string) (int64, error) {
	if ms, err := strconv.ParseInt(s, 10, 64); err == nil {
		if ms != 0 && ms < 1e11 { // before March 1973: probably seconds, or a date without dashes
			return 0, errors.New("the number is too small for milliseconds since 1970; write 2026-03-01T03:00:00Z")
		}
		return ms, nil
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

// parseDuration returns the ms of a duration like 90m or 2d12h, or like P2DT12H as Kafka's tools take it.
func parseDuration(s string) (int64, error) {
	invalid := errors.New("want a duration like 90m, 2d or PT1H30M")
	m := durationParts.FindStringSubmatch(strings.ToLower(s))
	if m == nil || strings.Join(m[1:], "") == "" {
		return 0, invalid
	}
	days, _ := strconv.ParseInt(m[1]+m[3], 10, 64)
	rest, err := time.ParseDuration("0s" + m[2] + m[4])
	if err != nil {
		return 0, invalid
	}
	return days*humanize.Day.Milliseconds() + rest.Milliseconds(), nil
}

// formatAge returns a span of ms roughly, such as "3 minutes". It returns "" for 0.
func formatAge(ms int64) string {
	switch {
	case ms <= 0:
		return ""
	case ms < 1000:
		return strconv.FormatInt(ms, 10) + " ms"
	}
	return strings.TrimSpace(humanize.RelTime(time.UnixMilli(0), time.UnixMilli(ms), "", ""))
}
