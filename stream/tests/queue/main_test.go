// These are the black-box tests of package stream for queues, jobs and deliveries. Most run on each backend.
package queue_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	goleak.VerifyTestMain(backendtest.Main{M: m})
}
