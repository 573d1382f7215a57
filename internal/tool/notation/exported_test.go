package notation

import (
	"errors"
	"fmt"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// readExported returns a time in UTC, or the error.
func readExported(r TimeReader, text string) string {
	got, err := r.Read(text)
	if err != nil {
		return err.Error()
	}
	return time.UnixMilli(got.Millis).UTC().Format("2006-01-02 15:04:05.999")
}

// spellings has the texts that need no option, by their result.
var spellings = map[string][]string{
	"2026-03-01 03:00:00": {
		"2026-03-01T03:00:00Z", "2026-03-01t03:00z", " 2026-03-01  03:00:00 ", "2026-03-01 04:00:00+01", "2026-03-01 08:30:00 +05:30",
		"2026-02-28T23:30:00-0330", "2026-03-01 03:00:00 UTC", "2026/3/1 3:00", "20260301T030000Z", "20260301030000",
		"[01/Mar/2026:04:00:00 +0100]", "Sun, 01 Mar 2026 03:00:00 GMT", "Sun Mar  1 03:00:00 UTC 2026", "Sun Mar 1 04:00:00 2026 +0100",
		"Sun Mar 01 2026 04:00:00 GMT+0100 (Central European Standard Time)", "2026-03-01T04:00+01:00[Europe/Paris]",
		"2026-03-01 04:00:00 +0100 CET m=+0.001", "February 28, 2026 at 7:00:00\u202fPM UTC-8",
		"1772334000", "1772334000000", "1.772334E9", "1.772334e+12", "/Date(1772334000000+0100)/",
	},
	"2026-03-01 03:00:00.007": {
		"2026-03-01 03:00:00.007999+00", "2026-03-01 03:00:00,007", "20260301030000.007",
		"1772334000.007", "1772334000007.9", "1772334000007999", "1772334000007999999",
	},
	"2026-03-01 00:00:00":     {"2026-03-01", "20260301", "1 March 2026", "March 1st, 2026", "01-MAR-2026", "2026-03-01 12:00 am"},
	"2026-03-01 12:00:00.5":   {"2026-03-01 12:00:00.5 PM"},
	"2016-12-31 23:59:59.999": {"2016-12-31T23:59:60Z"},
	"1970-01-01 00:00:00":     {"1970-01-01", "1969-12-31 19:00-05"},

	ErrUnclearUnit.Error():  {"0", "2026", "46082.125", "202603010300", "17723340000", "639079308000000000", "1e99"},
	ErrUnclearOrder.Error(): {"01/03/2026", "31.12.2026 10:00", "26-03-01", "01-MAR-26"},
	ErrUnclearZone.Error():  {"2026-03-01 03:00 CST", "2026-03-01 03:00 America/Chicago"},
	ErrBefore1970.Error():   {"-1", "1969-12-31 23:59:59.9999", "0001-01-01T00:00:00Z"},
	errAfter9999.Error():    {"9999-12-31 23:00-05"},
	errNoSuchTime.Error():   {"0000-00-00 00:00:00", "2026-02-29", "2026-03-01 25:00", "2026-03-01 13:00 AM"},
	errNoTime.Error(): {
		"", "NULL", "infinity", "03:00", "Mar 1 03:00:00", "2026-03", "2026-03-01-03", "2026-03-01 03:00:001", "-2026-03-01",
		"2026-03-01 03:00+25", "2026-03-01 03:00:00+00 BC", "2026-03-01T03:00:00 0100", "2026-03-01 03:00 UTC +01", "1,772,334,000",
	},
	"a spreadsheet seems to have rounded the number; export it with all its digits": {"1.77233E+12"},
}

// The usual spellings need no option, and those with two meanings are refused.
func TestExportedTimes(t *testing.T) {
	for want, texts := range spellings {
		for _, text := range texts {
			kit.Eq(t, text, readExported(TimeReader{}, text), want)
		}
	}
}

// A format or a zone settles what a text leaves open, and overrides nothing that it says.
func TestExportedTimesWithOptions(t *testing.T) {
	berlin := kit.Must(time.LoadLocation("Europe/Berlin"))(t)
	santiago := kit.Must(time.LoadLocation("America/Santiago"))(t)
	for _, c := range []struct {
		reader     TimeReader
		text, want string
	}{
		{TimeReader{Format: UnixSeconds}, "010", "1970-01-01 00:00:10"},
		{TimeReader{Format: UnixSeconds}, "1772334000000", errAfter9999.Error()},
		{TimeReader{Format: UnixMillis}, "20260301", "1970-01-01 05:37:40.301"},
		{TimeReader{Format: JulianDays, Zone: berlin}, "2461100.58333333", "2026-03-01 02:00:00"},
		{TimeReader{Format: SpreadsheetDays, Zone: berlin}, "46082.0833333333", "2026-03-01 01:00:00"},
		{TimeReader{Format: DayFirst}, "1.3.26", "2026-03-01 00:00:00"},
		{TimeReader{Format: DayFirst}, "2026-03-01", "2026-03-01 00:00:00"},
		{TimeReader{Format: MonthFirst}, "1/3/2026, 3:00 PM", "2026-01-03 15:00:00"},
		{TimeReader{Format: MonthFirst}, "13/3/2026", errNoSuchTime.Error()},
		{TimeReader{Format: MonthFirst}, "01-MAR-26", ErrUnclearOrder.Error()},
		{TimeReader{Format: YearFirst}, "202603010300", "2026-03-01 03:00:00"},
		{TimeReader{Zone: berlin}, "2026-03-01 03:00Z", "2026-03-01 03:00:00"},
		{TimeReader{Zone: berlin}, "2026-07-01 03:00 Europe/Berlin", "2026-07-01 01:00:00"},
		{TimeReader{Zone: berlin}, "2026-03-29 02:30", "the time does not occur in Europe/Berlin, since the clocks went forward"},
		{TimeReader{Zone: berlin}, "2026-10-25 02:30", ErrRepeatedTime.Error()},
		{TimeReader{Zone: berlin}, "2026-10-25 02:30 CET", "2026-10-25 01:30:00"},
		{TimeReader{Zone: berlin, Repeated: EarlierOccurrence}, "2026-10-25 02:30", "2026-10-25 00:30:00"},
		{TimeReader{Zone: berlin, Repeated: LaterOccurrence}, "2026-10-25 02:30", "2026-10-25 01:30:00"},
		{TimeReader{Zone: santiago}, "2023-09-03", "2023-09-03 04:00:00"},
	} {
		kit.Eq(t, c.text, readExported(c.reader, c.text), c.want)
	}
}

// No text makes the reader panic, leave its range, or disagree with the standard library.
func FuzzExportedText(f *testing.F) {
	for _, texts := range spellings {
		for _, text := range texts {
			f.Add(text, uint8(AnyClearTime))
		}
	}
	f.Fuzz(func(t *testing.T, text string, format uint8) {
		got, err := TimeReader{Format: TimeFormat(format) % (YearFirst + 1)}.Read(text)
		if err != nil {
			return
		}
		kit.Eq(t, "is in range", 0 <= got.Millis && got.Millis < year10000Millis, true)
		for _, layout := range []string{time.RFC3339, time.RFC1123Z, time.DateTime, time.ANSIC} {
			if want, err := time.Parse(layout, text); err == nil {
				kit.Eq(t, layout, got.Millis, want.UnixMilli())
			}
		}
	})
}

// An instant is read back from each layout in each zone.
func FuzzExportedInstants(f *testing.F) {
	var zones []*time.Location
	for _, name := range []string{"UTC", "America/St_Johns", "Europe/Dublin", "Australia/Lord_Howe", "Pacific/Apia", "Asia/Kathmandu"} {
		zones = append(zones, kit.Must(time.LoadLocation(name))(f))
	}
	f.Add(uint32(1772334000))
	f.Fuzz(func(t *testing.T, seconds uint32) {
		for _, zone := range zones {
			at := time.Unix(int64(seconds), 0).In(zone)
			for _, layout := range []string{
				time.RFC3339, time.RFC1123, time.RubyDate, time.UnixDate, time.DateTime, "02/Jan/2006:15:04:05 -0700", "Jan 2, 2006 3:04:05 PM",
			} {
				got, err := TimeReader{Zone: zone}.Read(at.Format(layout))
				if !errors.Is(err, ErrRepeatedTime) {
					kit.Check(t, err)
					kit.Eq(t, fmt.Sprint(at, " as ", layout), got.Millis, at.UnixMilli())
				}
			}
		}
	})
}
