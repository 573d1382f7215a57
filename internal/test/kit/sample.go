package kit

import (
	"hash/crc32"
	"testing"
)

// Sample treats all but one in n of the tests that call it as [Slow]. The test's name chooses, so -short runs the same tests each time.
func Sample(t testing.TB, n uint32) {
	t.Helper()
	if !isInSample(t.Name(), n) {
		Slow(t)
	}
}

func isInSample(name string, n uint32) bool { return crc32.ChecksumIEEE([]byte(name))%n == n-1 }
