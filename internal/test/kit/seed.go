package kit

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
)

var seed = flag.Uint64("seed", 0, "seed of the random tests; 0 lets each test choose")

// SeedOr returns the value of -seed, or def without one.
func SeedOr(def uint64) uint64 { return cmp.Or(*seed, def) }

// Seed returns the value of -seed, or a new seed, and logs how to repeat the test with it.
func Seed(t testing.TB) uint64 {
	t.Helper()
	s := SeedOr(1 + uint64(rand.Uint32()))
	form := ""
	if Long() {
		form = " -long"
	}
	if *scale != 1 {
		form += fmt.Sprint(" -scale ", *scale)
	}
	t.Logf("seed %d (repeat with -run '%s'%s -seed %d)", s, t.Name(), form, s)
	return s
}

// Rand returns a generator that starts from Seed.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	return rand.New(rand.NewPCG(Seed(t), 0))
}

// EachSeed calls fn with the generators of so many seeds, from -seed or 1 on, and logs the seed of a failure.
func EachSeed(t *testing.T, seeds int, fn func(t *testing.T, r *rand.Rand)) {
	s := SeedOr(1)
	defer func() {
		if t.Failed() {
			t.Logf("seed %d: repeat with -seed %d -scale 0", s, s)
		}
	}()
	for end := s + uint64(seeds); s < end; s++ {
		fn(t, rand.New(rand.NewPCG(s, 0)))
		if t.Failed() {
			return
		}
	}
}
