// These are the black-box tests of package stream for the engine: its topics, files, cleaning, copies and failures.
package engine_test

import (
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	if dir := os.Getenv(lockChild); dir != "" {
		holdEngine(dir)
	}
	goleak.VerifyTestMain(m)
}
