package remote

import (
	"os"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The test of what all stores promise is in package bucket, which can import them all.

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	os.Exit(m.Run())
}

func names(t *testing.T, store Store) (names []string) {
	t.Helper()
	for o, err := range store.List(t.Context(), "", "") {
		kit.Check(t, err)
		names = append(names, o.Name)
	}
	return names
}
