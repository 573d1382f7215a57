package keeper

import (
	"testing"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// With a count of 0, package job would not look for the failures of steps.
func TestOlderKeeperLeavesTheCountOfNotesOpen(t *testing.T) {
	memory := kit.Must(new(heldJob).recallFromOlderKeeper(nil))(t)
	kit.Eq(t, "count", memory.Count, client.UnknownCount)
}
