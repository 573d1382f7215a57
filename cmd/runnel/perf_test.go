package main

import "testing"

// The perf commands count what they write and read, and name what is wrong with a request.
func TestPerf(t *testing.T) {
	transcripts(t, "perf", fillOrders,
		`in [\d.]+ s: [\d,]+ records/s, [\d.]+ \w+/s`, "in N s: N records/s, N B/s",
		`(avg|p[\d.]+|max) [\d.]+[nµm]?s`, "$1 T",
		`(seconds?|avg|p[\d_]+|max)":[\d.e+-]+`, `$1":N`)
}
