package txn

import (
	"errors"
	"flag"
	"math/rand/v2"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	seed          = flag.Uint64("seed", 0, "seed of the random tests; 0 takes a new one")
	interleavings = testkit.SizeFlag("interleavings", 1000, 10_000,
		"orders in which messages of two transactions arrive")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startSeed is the seed that a random test starts with.
func startSeed(t *testing.T) uint64 {
	t.Helper()
	s := *seed
	if s == 0 {
		s = uint64(rand.Uint32())
	}
	t.Logf("seed %d (again with: go test ./txn -run %s -args -seed %d)", s, t.Name(), s)
	return s
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// is requires a kind of error, nil for none.
func is(t testing.TB, err, kind error) {
	t.Helper()
	if kind == nil && err != nil || kind != nil && !errors.Is(err, kind) {
		t.Fatalf("%v, want %v", err, kind)
	}
}
