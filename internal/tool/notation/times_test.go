package notation

import (
	"testing"
	"time"

	_ "github.com/runnelmq/runnel/internal/test/kit" // defines -long
)

// Times and durations are read in their usual spellings, and ambiguous ones are refused.
func FuzzTimes(f *testing.F) {
	const hour, invalid = 3_600_000, -1
	now := time.Date(2026, 3, 1, 3, 0, 0, 0, time.UTC).UnixMilli()
	want := map[string]int64{
		"2026-03-01T03:00:00.007Z": now + 7, "2026-03-01 03:00": now, "2026-03-01T05:00:00+0200": now,
		"2026-03-01": now - 3*hour, "1772334000000": now, "1772334000": invalid, "20260301": invalid,
		"2026-03-01-03": invalid, "01/03/2026": invalid, "1969-12-31": invalid,
		"1.5h": 1.5 * hour, "2d1h": 49 * hour, "P1DT60M": 25 * hour, "P1M": invalid, "15": invalid, "-1h": invalid,
		"": invalid,
	}
	for s := range want {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		got, err := ParseDuration(s)
		if err != nil {
			if got, err = ParseTime(s); err != nil {
				got = invalid
			}
		}
		if ms, known := want[s]; known && got != ms || err == nil && got < 0 {
			t.Errorf("%q: got %d, %v; want %d", s, got, err, ms)
		}
	})
}
