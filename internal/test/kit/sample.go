package kit

import (
	"flag"
	"hash/crc32"
	"testing"
)

// Sample skips all but one in n of the costly tests that call it. The test's name chooses, so the short form runs the same tests
// each time. With -run, -long or the race detector, no test is skipped.
func Sample(t testing.TB, n uint32) {
	t.Helper()
	if Long() || buildSetting("-race") == "true" || flag.Lookup("test.run").Value.String() != "" {
		return
	}
	if !isInSample(t.Name(), n) {
		t.Skip("runs only with -long or -run")
	}
}

func isInSample(name string, n uint32) bool { return crc32.ChecksumIEEE([]byte(name))%n == n-1 }
