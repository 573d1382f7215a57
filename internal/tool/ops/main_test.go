package ops

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	m.Run()
}
