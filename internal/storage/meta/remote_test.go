package meta

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The lineage is not recorded, and is durable with all writes before it. (R1)
func TestLineage(t *testing.T) {
	sim := vfs.NewSim(1)
	s, r := openRecorded(t, sim)
	kit.Check(t, s.set(nameKey("unsynced"), nil, false))
	recorded := len(r.changes)
	l := Lineage{Prepared: Version{"own", 5}, Origin: Version{"former", 7}}
	kit.Check(t, s.SetLineage(l))
	kit.Eq(t, "recorded bytes", len(r.changes), recorded)

	s, _ = openRecorded(t, sim.Cut(vfs.Cut{}))
	kit.Eq(t, "lineage", kit.Must(s.Lineage())(t), l)
	kit.Eq(t, "keys", len(kit.Must(s.Contents())(t)), 2)

	for v, want := range map[Version]bool{
		{}: true, {"own", 4}: true, {"own", 5}: true, {"own", 6}: false, {"former", 7}: true, {"former", 8}: false, {"x", 1}: false,
	} {
		kit.Eq(t, fmt.Sprint("it contains ", v), l.Contains(v), want)
	}

	kit.Check(t, s.set(keyLineage, []byte("x"), false))
	_, err := s.Lineage()
	kit.Eq(t, "another value is damage", errors.Is(err, kafka.ErrCorrupt), true)
}

// A download trusts its logs up to their ends. It counts as a restore only if its writer may have gone on. (R5, R6)
func TestFinishDownload(t *testing.T) {
	p := id(1, 0)
	for _, d := range []Download{{}, {Outdated: true}, {Outdated: true, HasAllAcknowledged: true}} {
		s, _ := openRecorded(t, vfs.NewSim(1))
		kit.Check(t, errors.Join(s.SetCacheID(p, "cache"), s.set(keyClean, nil, false)))
		d.Ends = map[PartitionID]int64{p: 7}
		d.Time = time.UnixMilli(1000)
		kit.Check(t, s.FinishDownload(d))
		kit.Eq(t, "cache id", kit.Must(s.CacheID(p))(t), "")
		kit.Eq(t, "recovery point", kit.Must(s.Contents())(t)[string(p.key(kindRecovery, ""))], putInt64(7))
		kit.Eq(t, "clean", kit.Must(s.ClosedCleanly())(t), !d.Outdated)

		kit.Check(t, s.CatchUp(false, 2000))
		restored := kit.Must(s.Restored())(t)
		kit.Eq(t, "producer ids are skipped", restored.FirstProducerID > 0, d.Outdated)
		kit.Eq(t, "older producers are unknown", restored.UnknownProducers > 0, d.Outdated && !d.HasAllAcknowledged)
	}
}

// A log stores its cache id before it has a segment, so a copy may have the id and no files. With the id, the engine would
// take the partition's directory for lost. (R6)
func TestFinishDownloadOfALogWithoutFiles(t *testing.T) {
	p := id(1, 0)
	s, _ := openRecorded(t, vfs.NewSim(1))
	kit.Check(t, s.SetCacheID(p, "cache"))
	kit.Check(t, s.FinishDownload(Download{}))
	kit.Eq(t, "cache id", kit.Must(s.CacheID(p))(t), "")
}
