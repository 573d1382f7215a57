package kit

import (
	"flag"
	"math"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

var (
	longForm = flag.Bool("long", false, "run the long form of the tests, and those that need root or a quiet machine")
	scale    = flag.Float64("scale", 1, "multiply the rounds of the tests by this `factor`; 0: one round of each")
)

// Long reports whether the tests run with -long. It panics if the flags are not parsed yet.
func Long() bool {
	if !flag.Parsed() {
		panic("kit: Long called before flag.Parse")
	}
	return *longForm
}

// Scale returns the value of -scale, for a test that passes it on to a child process.
func Scale() float64 { return *scale }

// LongOnly skips the test unless it runs with -long. The reason says what the test needs, such as "needs root".
func LongOnly(t testing.TB, reason string) {
	t.Helper()
	if !Long() {
		t.Skipf("runs only with -long: %s", reason)
	}
}

// Slow skips the test with -short. It is for a test that takes more than about 0.2 s.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("slow: runs only without -short")
	}
}

// CountsCosts skips a test of allocations or reads in a build with assertions, which have their own.
func CountsCosts(t testing.TB) {
	t.Helper()
	tags := strings.Split(buildSetting("-tags"), ",")
	if slices.Contains(tags, "invariants") || slices.Contains(tags, "sabotage") {
		t.Skip("the assertions of the tag invariants would be counted")
	}
}

// CountsExactAllocations is CountsCosts that also skips the test with the race detector, under which pools drop values at random.
func CountsExactAllocations(t testing.TB) {
	t.Helper()
	CountsCosts(t)
	if buildSetting("-race") == "true" {
		t.Skip("the race detector adds allocations")
	}
}

// buildSetting returns the value of a flag with which the test was built, or "".
func buildSetting(key string) string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, setting := range info.Settings {
			if setting.Key == key {
				return setting.Value
			}
		}
	}
	return ""
}

// Size returns long if the tests run with -long, and plain otherwise. It ignores -scale.
func Size[T any](plain, long T) T {
	if Long() {
		return long
	}
	return plain
}

// Rounds returns how often a test repeats its work: the Size, multiplied by -scale, and at least 1.
func Rounds(plain, long int) int {
	return atLeastOne(float64(Size(plain, long)) * *scale)
}

// OneIn returns n for a test that tries one case in n: the Size, divided by -scale, and at least 1. A scale below 1
// leaves it alone, so that the test still tries something.
func OneIn(plain, long int) int {
	return atLeastOne(float64(Size(plain, long)) / max(*scale, 1))
}

func atLeastOne(n float64) int { return max(int(math.Round(n)), 1) }
