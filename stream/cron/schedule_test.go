package cron

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestNextTicks(t *testing.T) {
	const layout = "2006-01-02 15:04 -0700"
	for _, c := range []struct {
		what, zone, expression, after string
		want                          []string // without the year
	}{
		{"either day", "UTC", "0 0 13 * fri", "2026-01-08 00:00 +0000",
			[]string{"01-09 00:00 +0000", "01-13 00:00 +0000", "01-16 00:00 +0000"}},
		{"short months", "UTC", "0 0 31 * *", "2026-01-31 00:00 +0000", []string{"03-31 00:00 +0000", "05-31 00:00 +0000"}},
		{"interval", "Asia/Kolkata", "@every 6h", "2026-01-01 07:10 +0530",
			[]string{"01-01 11:30 +0530", "01-01 17:30 +0530"}},
		{"interval before 1970", "UTC", "@every 1h", "1969-12-31 22:30 +0000", []string{"12-31 23:00 +0000"}},
		{"end of a leap year", "Europe/Berlin", "0 12 * * *", "2040-12-30 12:00 +0100",
			[]string{"12-31 12:00 +0100", "01-01 12:00 +0100", "01-02 12:00 +0100"}},

		{"skipped", "America/New_York", "30 2 * * *", "2026-03-07 02:30 -0500",
			[]string{"03-08 03:00 -0400", "03-09 02:30 -0400"}},
		{"several skipped", "Europe/Berlin", "0,30 2,3 * * *", "2026-03-29 00:00 +0100",
			[]string{"03-29 03:00 +0200", "03-29 03:30 +0200", "03-30 02:00 +0200"}},
		{"repeated", "America/New_York", "30 1 * * *", "2026-10-31 01:30 -0400",
			[]string{"11-01 01:30 -0400", "11-02 01:30 -0500"}},
		{"from the second round", "Europe/Berlin", "30 2 * * *", "2026-10-25 02:10 +0100", []string{"10-26 02:30 +0100"}},
		{"hourly, skipped", "Europe/Berlin", "30 * * * *", "2026-03-29 01:00 +0100",
			[]string{"03-29 01:30 +0100", "03-29 03:30 +0200"}},
		{"hourly, repeated", "Europe/Berlin", "30 * * * *", "2026-10-25 02:00 +0200",
			[]string{"10-25 02:30 +0200", "10-25 02:30 +0100", "10-25 03:30 +0100"}},
		{"midnight skipped", "America/Sao_Paulo", "@daily", "2017-10-14 00:00 -0300",
			[]string{"10-15 01:00 -0200", "10-16 00:00 -0200"}},
		{"midnight repeated", "America/Havana", "@daily", "2023-11-04 00:00 -0400",
			[]string{"11-05 00:00 -0400", "11-06 00:00 -0500"}},
		{"half an hour skipped", "Australia/Lord_Howe", "15 2 * * *", "2025-10-04 02:15 +1030",
			[]string{"10-05 02:30 +1100", "10-06 02:15 +1100"}},
		{"half an hour repeated", "Australia/Lord_Howe", "45 1 * * *", "2025-04-05 01:45 +1100",
			[]string{"04-06 01:45 +1100", "04-07 01:45 +1030"}},
		{"a day skipped", "Pacific/Apia", "0 12 * * *", "2011-12-29 12:00 -1000",
			[]string{"12-31 00:00 +1400", "12-31 12:00 +1400"}},
	} {
		s := kit.Must(Parse(c.expression, kit.Must(time.LoadLocation(c.zone))(t)))(t)
		tick := kit.Must(time.Parse(layout, c.after))(t)
		for _, want := range c.want {
			tick = s.Next(tick)
			kit.Eq(t, c.what, tick.Format(layout)[len("2006-"):], want)
		}
	}
}

func TestNextAtTheLimits(t *testing.T) {
	leapDay := kit.Must(Parse("0 0 29 2 *", kit.Must(time.LoadLocation("Europe/Berlin"))(t)))(t)
	kit.Eq(t, "2100 is no leap year", leapDay.Next(time.Date(2096, 3, 1, 0, 0, 0, 0, time.UTC)).Year(), 2104)
	kit.Eq(t, "after the zero time", leapDay.Next(time.Time{}).Year(), 4)
	kit.Eq(t, "beyond 9999", leapDay.Next(time.Unix(1<<62, 0)).IsZero(), true)
	kit.Eq(t, "the zero Schedule", new(Schedule).Next(time.Unix(0, 0)).IsZero(), true)
}

// modelSchedule holds the values of the five fields; nil: all.
type modelSchedule [5][]int

func randomSchedule(random *rand.Rand) (m modelSchedule) {
	for i, f := range fields {
		wildcards := [...]int{1, 3, 7, 9, 7}[i] // of 10
		if random.IntN(10) < wildcards {
			continue
		}
		values := f.last - f.first + 1
		if f.name == "hour" && random.IntN(2) == 0 {
			values = 4 // when clocks change
		}
		for range 1 + random.IntN(6) {
			m[i] = append(m[i], f.first+random.IntN(values))
		}
	}
	return m
}

func (m modelSchedule) String() string {
	var words []string
	for _, values := range m {
		word := "*"
		if values != nil {
			var items []string
			for _, v := range values {
				items = append(items, strconv.Itoa(v))
			}
			word = strings.Join(items, ",")
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func (m modelSchedule) matches(reading time.Time) bool {
	has := func(field, value int) bool { return m[field] == nil || slices.Contains(m[field], value) }
	date := has(2, reading.Day()) && has(4, int(reading.Weekday()))
	if m[2] != nil && m[4] != nil {
		date = has(2, reading.Day()) || has(4, int(reading.Weekday()))
	}
	return date && has(0, reading.Minute()) && has(1, reading.Hour()) && has(3, int(reading.Month()))
}

// ticks watches a clock minute by minute, and returns the ticks in (from, to].
func (m modelSchedule) ticks(from, to time.Time) (ticks []int64) {
	show := func(t time.Time) time.Time {
		return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), 0, 0, time.UTC)
	}
	reached := show(from)
	for t := from.Add(time.Minute); !t.After(to); t = t.Add(time.Minute) {
		reading, due := show(t), false
		for reached.Before(reading) {
			reached = reached.Add(time.Minute)
			due = due || m.matches(reached)
		}
		if m[1] == nil {
			due = m.matches(reading)
		}
		if due {
			ticks = append(ticks, t.Unix())
		}
	}
	return ticks
}

// Around the changes of odd zones, next and latest agree with a model that tries every minute.
func TestNextAsAModel(t *testing.T) {
	random := kit.Rand(t)
	var zones []*time.Location
	for name := range strings.FieldsSeq(`Europe/Berlin Europe/Dublin America/New_York America/Havana America/Sao_Paulo
		America/St_Johns Australia/Lord_Howe Pacific/Apia Pacific/Chatham Africa/Casablanca Antarctica/Troll UTC`) {
		zones = append(zones, kit.Must(time.LoadLocation(name))(t))
	}
	for range kit.Rounds(100, 5000) {
		model, zone := randomSchedule(random), zones[random.IntN(len(zones))]
		s, err := Parse(model.String(), zone)
		if err != nil && strings.Contains(err.Error(), "such a day") {
			continue
		}
		kit.Check(t, err)
		change := time.Date(1990+random.IntN(60), 1, 1+random.IntN(365), 0, 0, 0, 0, zone)
		if _, end := change.ZoneBounds(); !end.IsZero() {
			change = end.Truncate(time.Minute)
		}
		from, to := change.Add(-30*time.Hour), change.Add(30*time.Hour)
		want := model.ticks(from, to)
		for range 200 {
			after := from.Unix() + random.Int64N(60*hour)
			if random.IntN(2) == 0 {
				after = change.Unix() + (random.Int64N(240)-120)*minute - random.Int64N(2)
			}
			what := fmt.Sprintf("%q at %v", model, s.timeOf(after))
			i, _ := slices.BinarySearch(want, after+1)
			got := s.next(after)
			if i < len(want) {
				kit.Eq(t, "next of "+what, got, want[i])
			} else if got <= to.Unix() {
				t.Fatalf("next of %s: %v is no tick", what, s.timeOf(got))
			}
			if i > 0 && random.IntN(10) == 0 {
				kit.Eq(t, "latest of "+what, s.latest(want[0], after), want[i-1])
			}
		}
	}
}
