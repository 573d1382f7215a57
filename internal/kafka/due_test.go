package kafka

import (
	"math"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func yearMillis(year int) int64 { return time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli() }

func TestDueInAnotherUnitIsRefused(t *testing.T) {
	for _, timestamp := range []int64{yearMillis(2027), yearMillis(2000), NoTimestamp} {
		for _, text := range []string{
			"1803891600", "1803891600000000", "1803891600000000000", "20270301", "202703010900", "20270301090000",
			"1803891600.5", "1.8038916e15", "60.0", "1e99", "", "+", "2027-03-01",
		} {
			if ms, err := ParseDue(text, timestamp); err == nil {
				t.Errorf("%q at %d is taken for %d", text, timestamp, ms)
			}
		}
		for _, text := range []string{"1803891600000", "1803891600000.5", "1.8038916e12"} {
			kit.Eq(t, text, kit.Must(ParseDue(text, timestamp))(t), 1803891600000)
		}
	}
}

// A program with a fake clock means milliseconds, even if they look like today in another unit.
func TestDueNearTheTimestampIsValid(t *testing.T) {
	for ms, timestamp := range map[int64]int64{1803891600: 0, 20270301: 1000, 1803891600000000: 1803891500000000} {
		text := strconv.FormatInt(ms, 10)
		kit.Eq(t, text, kit.Must(ParseDue(text, timestamp))(t), ms)
	}
	if ms, err := ParseDue("1803891600000000", 0); err == nil {
		t.Errorf("microseconds in a record of 1970 are taken for %d", ms)
	}
}

// The first version of stream.NotBefore wrote these times as bare integers. They stay valid, and keep their bytes unless
// they could be taken for another unit in some record.
func TestDueOfEarlierReleasesStaysValid(t *testing.T) {
	day := (24 * time.Hour).Milliseconds()
	for ms, isSigned := range map[int64]bool{
		math.MinInt64: false, Millis(time.Time{}): false, -1: false, 0: false, 1: false, 1000: false, day: false,
		yearMillis(1971): false, yearMillis(2300): false, yearMillis(3000): false, yearMillis(10000) - 1: false,
		math.MaxInt64: false, 1 << 62: false, 1000 << 40: true, yearMillis(99999): true, 45 * day: true,
	} {
		bare := strconv.FormatInt(ms, 10)
		kit.Eq(t, bare, kit.Must(ParseDue(bare, yearMillis(2027)))(t), ms)
		kit.Eq(t, bare+" has a sign", string(FormatDue(ms)) != bare, isSigned)
	}
}

// Each time survives FormatDue and ParseDue, and the ParseInt of earlier versions. ParseDue takes all that ParseMillis does.
func FuzzDue(f *testing.F) {
	for _, ms := range []int64{0, 1803891600, 1803891600000, 1803891600000000, 202703010900, math.MinInt64, math.MaxInt64} {
		f.Add(ms, yearMillis(2027), strconv.FormatInt(ms, 10))
	}
	f.Fuzz(func(t *testing.T, ms, timestamp int64, text string) {
		written := string(FormatDue(ms))
		kit.Eq(t, written, kit.Must(ParseDue(written, timestamp))(t), ms)
		kit.Eq(t, written, kit.Must(strconv.ParseInt(written, 10, 64))(t), ms)

		due, dueErr := ParseDue(text, timestamp)
		if want, err := ParseMillis(text); err == nil && (dueErr != nil || due != want) {
			t.Fatalf("%q is %d, %v; want %d", text, due, dueErr, want)
		}
	})
}
