package kit

import (
	"flag"
	"hash/crc32"
	"math/rand/v2"
	"testing"
)

// sampleSeed serves all tests of a run without -seed.
var sampleSeed = 1 + uint64(rand.Uint32())

// Sample runs a costly test in only one of n runs of the short form, and skips it in the others. The seed and the test's name
// choose, so that n seeds in a row run every test. With -run, -long or the race detector, no test is skipped.
func Sample(t testing.TB, n uint64) {
	t.Helper()
	if Long() || buildSetting("-race") == "true" || flag.Lookup("test.run").Value.String() != "" {
		return
	}
	s := SeedOr(sampleSeed)
	if !isInSample(t.Name(), s, n) {
		t.Skipf("not in the sample of seed %d; -run . runs all tests", s)
	}
	t.Logf("in the sample of seed %d", s)
}

func isInSample(name string, seed, n uint64) bool {
	return (uint64(crc32.ChecksumIEEE([]byte(name)))+seed)%n == 0
}
