package small

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.ShortForm())
	m.Run()
}
