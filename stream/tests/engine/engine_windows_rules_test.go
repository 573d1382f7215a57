package engine_test

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// underWindowsRules runs fn in virtual time, on a disk that treats open files as Windows does. Afterwards the engine
// must be healthy, and must leave no removed file behind.
func underWindowsRules(t *testing.T, fn func(t *testing.T, disk *vfs.Sim, eng *stream.Engine)) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1).UseWindowsRules()
		eng := backupSource(t, "/data", *internals.OnFS(disk, stream.Options{}))
		fn(t, disk, eng)
		kit.Check(t, eng.Verify(t.Context(), func(d *stream.CorruptError) { t.Error(d) }))
		killed := disk.Crash()
		kit.Check(t, eng.Close())
		kit.Check(t, openUntilCleanup(t, "/data", *internals.OnFS(killed, stream.Options{})).Close())
		for _, image := range []*vfs.Sim{disk, killed} {
			for _, dir := range []string{"/data", "/data/topics"} {
				for _, i := range kit.Must(image.List(dir))(t) {
					if vfs.IsRemoved(i.Name) || strings.HasSuffix(i.Name, "-delete") || i.Name == "backup.links" {
						t.Errorf("%s is left in %s", i.Name, dir)
					}
				}
			}
		}
	})
}

// holdFirstSegment keeps the first segment of a-0 open, as another process may.
func holdFirstSegment(t *testing.T, disk *vfs.Sim) (release func()) {
	f := kit.Must(disk.OpenRead("/data" + segmentZero + ".log"))(t)
	return func() { kit.Check(t, f.Close()) }
}

func TestWindowsRulesCompaction(t *testing.T) {
	underWindowsRules(t, func(t *testing.T, disk *vfs.Sim, eng *stream.Engine) {
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "keys", stream.TopicConfig{
			Partitions: 1, SegmentBytes: 1 << 10, Cleanup: stream.CleanupCompact,
			Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		}))
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		const rounds, perRound = 3, 60
		for range rounds {
			for i := range perRound {
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{
					Topic: "keys", Key: fmt.Append(nil, i%3), Value: []byte("v"),
				}))(t)
			}
			time.Sleep(time.Hour)
			if n := len(rig.ReadAll(t, eng, rig.TP("keys", 0))); n >= perRound {
				t.Fatalf("%d records after compaction", n)
			}
		}
		kit.Eq(t, "log end", rig.EndOf(t, eng, rig.TP("keys", 0)), rounds*perRound)
	})
}

func TestWindowsRulesDeleteTopic(t *testing.T) {
	underWindowsRules(t, func(t *testing.T, disk *vfs.Sim, eng *stream.Engine) {
		defer holdFirstSegment(t, disk)()
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, 3))
	})
}

// The names of removed segments are gone at once, so a read-only engine does not find segments that it cannot open.
func TestWindowsRulesDeleteRecords(t *testing.T) {
	underWindowsRules(t, func(t *testing.T, disk *vfs.Sim, eng *stream.Engine) {
		defer holdFirstSegment(t, disk)()
		kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{rig.TP("a", 0): 30}))
		reader := openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{ReadOnly: true}))
		kit.Eq(t, "log end", rig.EndOf(t, reader, rig.TP("a", 0)), backupRecords)
		kit.Check(t, reader.Close())
	})
}

// Backups link files that the engine has open, and remove those links. A partition that fails afterwards has to copy
// its shared segment, and to replace the open original.
func TestWindowsRulesBackupAndRecovery(t *testing.T) {
	underWindowsRules(t, func(t *testing.T, disk *vfs.Sim, eng *stream.Engine) {
		for range 3 {
			kit.Check(t, eng.Backup(t.Context(), "/backup"))
		}
		disk.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".log") {
				disk.Inject(nil)
				return syscall.EIO
			}
			return nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _ = rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(ctx, &stream.Record{Topic: "a"}) // may be retried
		time.Sleep(time.Minute)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		kit.Check(t, eng.Backup(t.Context(), "/backup"))
	})
}
