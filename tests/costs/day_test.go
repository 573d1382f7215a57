package costs

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var rewrite = flag.Bool("rewrite", false, "write the golden files anew")

const (
	goldenFile = "testdata/day.txt"
	day        = 24 * time.Hour
	// A trickle is one event in so much time. That is above the timers by which a feature could gather changes.
	trickleInterval = 20 * time.Minute
)

// A feature stores a large state and starts its services. It returns the function for the ith event of a trickle.
type feature func(s *scene) (event func(i int))

// features has the rows of the table, by name.
var features = map[string]feature{}

// figures has a value for each of the columns.
type figures [4]int64

var (
	columns = [len(figures{})]string{"kB written", "syncs", "kB sent", "requests"}
	// A figure may be half as much again as the stored one, plus its slack.
	slack = figures{500, 30, 20, 30}
)

func TestCostOfADay(t *testing.T) {
	stored := readTable(t)
	var mu sync.Mutex
	measured := map[string]figures{}
	t.Run("of", func(t *testing.T) {
		for name, start := range features {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				atRest, withTrickle := measure(t, start)
				mu.Lock()
				defer mu.Unlock()
				measured[name+", at rest"] = atRest
				measured[name+", trickle"] = withTrickle
			})
		}
	})
	t.Logf("\n%s", formatTable(measured))
	if *rewrite {
		maps.Copy(stored, measured)
		kit.Check(t, os.WriteFile(goldenFile, []byte(formatTable(stored)), 0o666))
	}
	for row, got := range measured {
		for i, column := range columns {
			if want := stored[row][i]; got[i] > want+want/2+slack[i] {
				t.Errorf("%s: %d %s, and %s has %d", row, got[i], column, goldenFile, want)
			}
		}
	}
}

// measure runs two days, after some hours in which the feature finishes what storing the state has begun.
func measure(t *testing.T, start feature) (atRest, withTrickle figures) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		event := start(s)
		kit.Advance(day / 3)
		s.takeFigures()
		kit.Advance(day)
		atRest = s.takeFigures()
		for i := range int(day / trickleInterval) {
			event(i)
			kit.Advance(trickleInterval)
		}
		withTrickle = s.takeFigures()
	})
	return atRest, withTrickle
}

const nameWidth = 48

func formatTable(rows map[string]figures) string {
	var table strings.Builder
	fmt.Fprintf(&table, "%-*s", nameWidth, "a day of")
	for _, column := range columns {
		fmt.Fprintf(&table, " %10s", column)
	}
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		fmt.Fprintf(&table, "\n%-*s", nameWidth, name)
		for _, figure := range rows[name] {
			fmt.Fprintf(&table, " %10d", figure)
		}
	}
	return table.String() + "\n"
}

func readTable(t *testing.T) map[string]figures {
	rows := map[string]figures{}
	_, body, _ := strings.Cut(string(kit.Must(os.ReadFile(goldenFile))(t)), "\n")
	for line := range strings.Lines(body) {
		var f figures
		kit.Must(fmt.Sscan(line[nameWidth:], &f[0], &f[1], &f[2], &f[3]))(t)
		rows[strings.TrimSpace(line[:nameWidth])] = f
	}
	return rows
}
