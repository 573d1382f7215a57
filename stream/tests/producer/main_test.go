// These are the black-box tests of package stream for producers, transactions, records and their codecs.
package producer_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	goleak.VerifyTestMain(m)
}
