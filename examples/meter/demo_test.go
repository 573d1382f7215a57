package main

import (
	"regexp"
	"strings"
	"testing"
)

// The demo prints the same sums in each run, on a real disk and over HTTP. Its hours depend on the time of day, and its warnings come
// whenever their jobs run.
func TestDemo(t *testing.T) {
	var out strings.Builder
	if err := run(t.Context(), options{shards: 1, dir: t.TempDir(), isDemo: true}, &out); err != nil {
		t.Fatal(err)
	}
	got := regexp.MustCompile(`(?m)^\d\d:\d\d `).ReplaceAllString(out.String(), "")
	got = strings.Replace(got, "bob is over the hour's quota\n", "", 3)
	const want = `closed: ann has used 267, for 534 cents
closed: bob has used 498, for 996 cents
closed: cyd has used 427, for 854 cents
closed: ann has used 358, for 716 cents
closed: bob has used 497, for 994 cents
closed: cyd has used 351, for 702 cents
closed: ann has used 322, for 644 cents
closed: bob has used 481, for 962 cents
closed: cyd has used 400, for 800 cents
closed: ann has used 357, for 714 cents
closed: bob has used 418, for 836 cents
closed: cyd has used 416, for 832 cents
ann has used 1336 in all
bob has used 1941 in all
cyd has used 1653 in all
6 late events are in the topic meter.late, and 3 unreadable ones in meter.dead
`
	if got != want {
		t.Errorf("the demo has printed:\n%s\nwant, apart from hours and warnings:\n%s", out.String(), want)
	}
}
