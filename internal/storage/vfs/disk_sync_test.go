package vfs

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Syncs reach the system unless they are switched off. A closed file shows which: the system refuses to sync it.
func TestSkipSyncs(t *testing.T) {
	kit.Eq(t, "syncs are skipped by default", SkipSyncs(false), false)
	defer SkipSyncs(false)
	disk := NewDisk()
	defer disk.Close()
	for _, skip := range []bool{false, true} {
		SkipSyncs(skip)
		dir := t.TempDir()
		segment := kit.Must(disk.Create(dir+"/segment", 0))(t)
		table := kit.Must(disk.Pebble().Create(dir+"/table", ""))(t)
		kit.Check(t, segment.Close())
		kit.Check(t, table.Close())
		kit.Eq(t, "the sync of a file is skipped", segment.Sync() == nil, skip)
		kit.Eq(t, "the sync of pebble's file is skipped", table.Sync() == nil, skip)
		if disk.SyncDir(dir+"/missing") == nil {
			t.Errorf("skip %t: a missing directory was synced", skip)
		}
	}
}
