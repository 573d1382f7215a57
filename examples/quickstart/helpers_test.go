package main

import (
	"flag"
	"math/rand/v2"
	"testing"
)

var (
	longForm = flag.Bool("long", false, "run more rounds, and the tests that are slow or need a quiet machine")
	testSeed = flag.Uint64("seed", rand.Uint64(), "seed of the random tests")
)

func longOnly(t *testing.T, reason string) {
	t.Helper()
	if !*longForm {
		t.Skip("runs only with -long:", reason)
	}
}

func size(short, long int) int {
	if *longForm {
		return long
	}
	return short
}

func newRand(t *testing.T) *rand.Rand {
	t.Logf("repeat with -seed %d", *testSeed)
	return rand.New(rand.NewPCG(*testSeed, 0))
}
