package group

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	histories = testkit.SizeFlag("histories", 40, 1000, "random histories of a coordinator's members")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
