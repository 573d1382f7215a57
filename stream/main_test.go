package stream_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// This folder has the examples, and the tests that need them or the package's sources. All other tests are in the folder tests.
func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	goleak.VerifyTestMain(m)
}
