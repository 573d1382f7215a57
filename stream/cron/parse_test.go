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
		"* * L * *":             `day of the month: "l"`,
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

// Whatever Parse accepts has a next tick, and that is the first.
func FuzzParse(f *testing.F) {
	for _, expression := range []string{"*/15 1-3,7 29 feb sun-7", "0 0 29 2 *", "@daily", "@every 90m", "1/ - ? , *"} {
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
