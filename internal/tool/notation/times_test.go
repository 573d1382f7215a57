package notation

import (
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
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
		"": invalid, "6M": invalid, "6M12h": invalid, "1H30M": 1.5 * hour, "PT30M": 0.5 * hour, "5MS": 5, "500us": invalid, "1.5ms": invalid,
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

// Python, Java and others print a time that was computed in floating point with a fraction or an exponent.
func TestParseTimeInFloatingPoint(t *testing.T) {
	for _, text := range []string{"1803891600000.0", "1803891600000.731", "1.8038916E12", "1.8038916e+12", "18038916e5"} {
		kit.Eq(t, text, kit.Must(ParseTime(text))(t), 1803891600000)
	}
	for text, want := range map[string]string{
		"1803891600.5": "too small", "0.5": "too small", "1.8038916e15": "too large", "1e30": "too large",
		"1e999": "too large", "NaN": "want a time", "-1.5e12": "want a time", "1803891600000,0": "want a time",
	} {
		if _, err := ParseTime(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}
