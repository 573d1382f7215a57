package group

import (
	"flag"
	"math/rand/v2"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	seed      = flag.Uint64("seed", 0, "seed of the random tests; 0 takes a new one")
	histories = testkit.SizeFlag("histories", 40, 1000, "random histories of a coordinator's members")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startSeed is the seed that a random test starts with.
func startSeed(t *testing.T) uint64 {
	t.Helper()
	s := *seed
	if s == 0 {
		s = uint64(rand.Uint32())
	}
	t.Logf("seed %d (again with: go test ./group -run %s -args -seed %d)", s, t.Name(), s)
	return s
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
