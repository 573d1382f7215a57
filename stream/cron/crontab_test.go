package cron

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The comparisons cover 28 years, in which each date falls on each day of the week.
var (
	comparedFrom = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	comparedTo   = comparedFrom.AddDate(28, 0, 0)
)

// vixie reads a line as Vixie cron and cronie do. It shares no code with the package.
type vixie struct {
	values [5][60]bool
	star   [5]bool
}

var vixieBounds = [5][2]int{{0, 59}, {0, 23}, {1, 31}, {1, 12}, {0, 7}}

func readVixie(t *testing.T, line string) *vixie {
	number := func(text string) int { return kit.Must(strconv.Atoi(text))(t) }
	v := &vixie{}
	for i, field := range strings.Fields(line) {
		v.star[i] = field[0] == '*'
		for item := range strings.SplitSeq(field, ",") {
			span, stepText, hasStep := strings.Cut(item, "/")
			low, high := vixieBounds[i][0], vixieBounds[i][1]
			if span != "*" {
				ends := strings.Split(span, "-")
				low, high = number(ends[0]), number(ends[len(ends)-1])
			}
			step := 1
			if hasStep {
				step = number(stepText)
			}
			for n := low; n <= high; n += step {
				v.values[i][n] = true
			}
		}
	}
	v.values[4][0] = v.values[4][0] || v.values[4][7]
	return v
}

func (v *vixie) runsOn(date time.Time) bool {
	inMonth, inWeek := v.values[2][date.Day()], v.values[4][date.Weekday()]
	if v.star[2] || v.star[4] {
		return v.values[3][date.Month()] && inMonth && inWeek
	}
	return v.values[3][date.Month()] && (inMonth || inWeek)
}

// runsAt takes the minutes since 1970 that the clocks show.
func (v *vixie) runsAt(shown int64) bool {
	return v.values[0][shown%60] && v.values[1][shown/60%24] && v.runsOn(time.Unix(shown*60, 0).UTC())
}

// runsAround is the daemon's loop for the hours around a change of the clocks. A line with a star in its minute or hour
// runs by what the clocks show. The others run for each minute that the clocks have reached for the first time.
func (v *vixie) runsAround(change time.Time) (runs []int64) {
	_, before := change.Add(-time.Second).Zone()
	_, after := change.Zone()
	from := change.Unix() - 2*3600
	reached := (from + int64(before)) / 60
	for now := from + 60; now <= change.Unix()+2*3600; now += 60 {
		shown := (now + int64(before)) / 60
		if now >= change.Unix() {
			shown = (now + int64(after)) / 60
		}
		isDue := false
		for ; reached < shown; reached++ {
			isDue = isDue || v.runsAt(reached+1)
		}
		if v.star[0] || v.star[1] {
			isDue = v.runsAt(shown)
		}
		if isDue {
			runs = append(runs, now)
		}
	}
	return runs
}

func ticksAround(s *Schedule, change time.Time) (ticks []int64) {
	for tick := s.Next(change.Add(-2 * time.Hour)); !tick.After(change.Add(2 * time.Hour)); tick = s.Next(tick) {
		ticks = append(ticks, tick.Unix())
	}
	return ticks
}

// hasDaysOf compares the days with ticks, in UTC.
func hasDaysOf(t *testing.T, line string, v *vixie) bool {
	s := kit.Must(Parse(line, nil))(t)
	var tick time.Time
	for date := comparedFrom; date.Before(comparedTo); date = date.Add(24 * time.Hour) {
		if tick.Before(date) {
			tick = s.Next(date.Add(-time.Second))
		}
		if v.runsOn(date) != tick.Before(date.Add(24*time.Hour)) {
			return false
		}
	}
	return true
}

// agreesWithVixie compares the days, and each minute around the changes of the clocks.
func agreesWithVixie(t *testing.T, line string, zone *time.Location) bool {
	v := readVixie(t, line)
	s := kit.Must(Parse(line, zone))(t)
	for at := comparedFrom.In(zone); at.Before(comparedTo); at = at.AddDate(0, 1, 0) {
		change, _ := at.ZoneBounds()
		isNew := change.After(at.AddDate(0, -1, 0))
		if isNew && !slices.Equal(ticksAround(s, change), v.runsAround(change)) {
			return false
		}
	}
	return hasDaysOf(t, line, v)
}

// randomLine returns a line that a crontab accepts. Stars and ranges over all values are frequent.
func randomLine(rng *rand.Rand) string {
	var words []string
	for i, bounds := range vixieBounds {
		low, high := bounds[0], bounds[1]
		item := func() string {
			from := low + rng.IntN(high-low+1)
			to := from + rng.IntN(high-from+1)
			step := 1 + rng.IntN(7)
			items := []string{
				"*", "*", fmt.Sprint("*/", step), fmt.Sprint(from), fmt.Sprint(low + rng.IntN(4)),
				fmt.Sprintf("%d-%d", from, to), fmt.Sprintf("%d-%d/%d", from, to, step),
				fmt.Sprintf("%d-%d", low, high-rng.IntN(2)), fmt.Sprintf("%d-%d", low, low+6),
			}
			return items[rng.IntN(len(items))]
		}
		word := item()
		switch {
		case i == 3 && rng.IntN(2) == 0:
			word = "*"
		case rng.IntN(4) == 0:
			word += "," + item()
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// There is a warning exactly if a crontab has other ticks, and what it says to write does what it says.
func TestWarningsAgainstACrontab(t *testing.T) {
	kit.Slow(t)
	rng := kit.Rand(t)
	var zones []*time.Location
	for _, name := range []string{"UTC", "Europe/Berlin", "America/New_York", "America/Havana", "Australia/Lord_Howe"} {
		zones = append(zones, kit.Must(time.LoadLocation(name))(t))
	}
	for range kit.Rounds(200, 20_000) {
		line, zone := randomLine(rng), zones[rng.IntN(len(zones))]
		s, err := Parse(line, zone)
		if err != nil { // no date matches
			continue
		}
		differences := crontabDifferences(line, zone, comparedFrom.Unix())
		if agreesWithVixie(t, line, zone) != (len(differences) == 0) {
			t.Fatalf("%q in %v has the warnings %q", line, zone, differences)
		}
		kept := line
		for range differences { // each spelling ends one difference
			d := crontabDifferences(kept, zone, comparedFrom.Unix())[0]
			kept = d.keep
			meant, isForDays := strings.CutPrefix(d.advice, "for a crontab's days, write ")
			if isForDays && !strings.Contains(meant, "handler") && !hasDaysOf(t, meant, readVixie(t, line)) {
				t.Fatalf("%q does not have a crontab's days for %q", meant, line)
			}
		}
		kit.Eq(t, "ticks of "+kept+" for "+line, kit.Must(Parse(kept, zone))(t).hasSameTicks(s), true)
		kit.Eq(t, "warnings of "+kept, len(crontabDifferences(kept, zone, comparedFrom.Unix())), 0)
	}
}

func TestCrontabDifferences(t *testing.T) {
	berlin := kit.Must(time.LoadLocation("Europe/Berlin"))(t)
	for line, want := range map[string][]string{
		"0 0 */2 * MON":  {"either field, 211 a year", "both, 26 a year", "write 0 0 * * MON and let", "0 0 1-31/2 * MON"},
		"0 0 1-7 * */7":  {"write 0 0 * * SUN#1 ", "0 0 1-7 * 0-6/7"},
		"0 0 1-31 * */2": {"365 a year", "write 0 0 * * */2 "},
		"0 0 */2 * 0-7":  {"write 0 0 */2 * * "},
		"0 0 *,1 * MON":  {"write 0 0 * * MON "},
		"0 0 */2 * FRIL": {"either field"},
		"0 0 30 2 */2":   {"both, 0 a year"},
		"0 */2 * * *":    {"it makes up", "0 0-23/2 * * *"},
		"*/15 2 * * *":   {"it makes up", "0-59/15 2 * * *"},
		"* 2 25 3 *":     {"it makes up"}, // the clocks change on that date only in some years
		"30 0-23 * * *":  {"it leaves out", "30 * * * *"},
		"0 0 13 * FRI":   nil,
		"0 0 1-31 * MON": nil, // every day, in a crontab too
		"0 0 *,1 * 0-6":  nil,
		"0 0 1-29 2 *,1": nil,
		"0 0 */2 * *":    nil,
		"0 0 */1 * MON":  nil,
		"0 ? ? * */2":    nil,
		"0 */3 * * *":    nil,
		"*/15 2 * * 1-5": nil,
		"@daily":         nil,
		"@every 1h":      nil,
	} {
		differences := crontabDifferences(line, berlin, comparedFrom.Unix())
		kit.Eq(t, "a warning of "+line, len(differences) > 0, want != nil)
		for _, text := range want {
			if got := fmt.Sprint(differences); !strings.Contains(got, text) {
				t.Errorf("%q is not in the warning of %q: %s", text, line, got)
			}
		}
	}
}
