package txn

import (
	"errors"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	interleavings = testkit.SizeFlag("interleavings", 1000, 10_000,
		"orders in which messages of two transactions arrive")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// is requires a kind of error, nil for none.
func is(t testing.TB, err, kind error) {
	t.Helper()
	if kind == nil && err != nil || kind != nil && !errors.Is(err, kind) {
		t.Fatalf("%v, want %v", err, kind)
	}
}
