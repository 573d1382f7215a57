package cron

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Each spelling means the same as a plain list.
func TestParseSpellings(t *testing.T) {
	for spelling, plain := range map[string]string{
		"*/15 * * * *":         "0,15,30,45 * * * *",
		"10-40/15 1-3,7 * * *": "10,25,40 1,2,3,7 * * *",
		"10/20 00 */10 * ?":    "10,30,50 0 1,11,21,31 * *",
		"0 0 * Jan-MAR,dec *":  "0 0 * 1,2,3,12 *",
		"0 0 * * mon-fri":      "0 0 * * 1,2,3,4,5",
		"0 0 * * FRI-SUN":      "0 0 * * 0,5,6",
		"0 0 * * 5-7":          "0 0 * * 0,5,6",
		"0 0 * * 1/2":          "0 0 * * 1,3,5",
		"0 0 * * sun-sun":      "0 0 * * 0",
		" 0\t0  * * 7\n":       "0 0 * * 0",
		"0 0 L * FRIL,7#2":     "0 0 l-0 * 5#l,sun#2",
		"@yearly":              "0 0 1 1 *",
		"@annually":            "0 0 1 1 *",
		"@monthly":             "0 0 1 * *",
		"@weekly":              "0 0 * * 0",
		"@DAILY":               "0 0 * * *",
		"@midnight":            "0 0 * * *",
		"@hourly":              "0 * * * *",
		"@every 1h30m":         "@every 5400s",
	} {
		kit.Eq(t, spelling, *kit.Must(Parse(spelling, nil))(t), *kit.Must(Parse(plain, time.UTC))(t))
	}
}

func TestParseNamesTheMistake(t *testing.T) {
	for expression, says := range map[string]string{
		"":                      "empty",
		"0 0 0 * * *":           "not 6",
		"60 * * * *":            `minute: "60" is not a number from 0 to 59`,
		"* 24 * * *":            `hour: "24"`,
		"* * 0 * *":             `day of the month: "0"`,
		"* * LW * *":            `day of the month: "lw" is not L`,
		"* * L-31 * *":          "up to 30",
		"* * 15W * *":           `"15w"`,
		"* L * * *":             `hour: "l"`,
		"* * * * L":             "needs a day",
		"* * * * #2":            "needs a day",
		"* * * * 8L":            `"8"`,
		"* * * * mon-fri#2":     `"mon-fri"`,
		"* * * * fri#0":         "after #",
		"* * * * fri#6":         "after #",
		"0 0 L-29 feb *":        "such a day",
		"* * * january *":       "a name such as jan",
		"* * * * 8":             `day of the week: "8"`,
		"+1 * * * *":            `"+1"`,
		"1,,2 * * * *":          `"" is not`,
		"*/0 * * * *":           "step",
		"*/90 * * * *":          "step",
		"* 22-2 * * *":          "ends before it begins",
		"0 0 30 feb *":          "such a day",
		"@reboot":               "want @yearly",
		"@daily 3":              "alone",
		"@every":                "duration",
		"@every -1h":            "positive",
		"@every 1500ms":         "whole seconds",
		"CRON_TZ=UTC 0 0 * * *": "Job.Location",
		"\x1b[2J * * * *":       `\x1b`,
	} {
		_, err := Parse(expression, nil)
		if !errors.Is(err, stream.ErrInvalidConfig) || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: got %v, want an error with %q", expression, err, says)
		}
	}
}

func TestLastAndNthDays(t *testing.T) {
	for expression, want := range map[string]string{
		"0 0 L * *":           "2024-01-31 2024-02-29 2024-03-31 2024-04-30",
		"0 0 L feb *":         "2024-02-29 2025-02-28",
		"0 0 15,L-2 * *":      "2024-01-15 2024-01-29 2024-02-15 2024-02-27",
		"0 0 L-30 * *":        "2024-03-01 2024-05-01",
		"0 0 * * WEDL":        "2024-01-31 2024-02-28 2024-03-27",
		"0 0 * * SUN#1,SUN#3": "2024-01-07 2024-01-21 2024-02-04",
		"0 0 * feb MON#5":     "2044-02-29 2072-02-29",
		"0 0 L * FRI#2":       "2024-01-12 2024-01-31 2024-02-09",
	} {
		s := kit.Must(Parse(expression, nil))(t)
		tick := time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)
		for date := range strings.FieldsSeq(want) {
			tick = s.Next(tick)
			kit.Eq(t, expression, tick.Format(time.DateOnly), date)
		}
	}
}

// Whatever Parse accepts has a next tick, and that is the first.
func FuzzParse(f *testing.F) {
	for _, expression := range []string{
		"*/15 1-3,7 29 feb sun-7", "0 0 29 2 *", "@daily", "@every 90m", "1/ - ? , *", "0 0 L-3,L * 5L", "0 0 * 2 mon#5",
	} {
		f.Add(expression, int32(1774746000))
	}
	zone := kit.Must(time.LoadLocation("Australia/Lord_Howe"))(f)
	f.Fuzz(func(t *testing.T, expression string, seconds int32) {
		s, err := Parse(expression, zone)
		if err != nil {
			if !errors.Is(err, stream.ErrInvalidConfig) || strings.ContainsAny(err.Error(), "\x1b\n") {
				t.Fatalf("the error is %q", err)
			}
			return
		}
		after := time.Unix(int64(seconds), 0)
		tick := s.Next(after)
		if !tick.After(after) || !s.Next(tick.Add(-time.Second)).Equal(tick) {
			t.Fatalf("after %v comes %v", after, tick)
		}
	})
}
