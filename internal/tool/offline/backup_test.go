package offline

import (
	"context"
	"errors"
	"os"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

const (
	backupRecords = 5
	backupSegment = "/topics/a-0/00000000000000000000.log"
)

// dataAndBackup moves the test to a new directory with the closed engine "data" and its backup "backup".
func dataAndBackup(t *testing.T) vfs.FS {
	t.Chdir(t.TempDir())
	ctx, eng := t.Context(), kit.Must(stream.Open("data", nil))(t)
	kit.Check(t, eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{}))
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten}))(t)
	for range backupRecords {
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
	}
	kit.Check(t, errors.Join(eng.Backup(ctx, "backup"), eng.Close()))
	disk := vfs.NewDisk()
	t.Cleanup(func() { kit.Check(t, disk.Close()) })
	return disk
}

func flipByte(t *testing.T, name string, pos int) {
	data := kit.Must(os.ReadFile(name))(t)
	data[pos] ^= 1
	kit.Check(t, os.WriteFile(name, data, 0o644))
}

// A file that a backup does not list is a note, and one that differs is damage. After a repair it restores. (H5)
func TestCheckAndRepairOfABackup(t *testing.T) {
	for name, c := range map[string]struct {
		harm   func(t *testing.T)
		damage bool
	}{
		"extra segment": {func(t *testing.T) {
			kit.Check(t, os.WriteFile("backup/topics/a-0/00000000000000000003.log", []byte("old"), 0o644))
		}, false},
		"leader epoch": {func(t *testing.T) { flipByte(t, "backup"+backupSegment, 15) }, true},
		"list":         {func(t *testing.T) { flipByte(t, "backup/BACKUP", 200) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			disk := dataAndBackup(t)
			c.harm(t)
			for _, tool := range []func(context.Context, Options) (Summary, error){Check, Repair} {
				var found []Finding
				o := Options{FS: disk, Dir: "backup", Report: func(f Finding) { found = append(found, f) }}
				summary := kit.Must(tool(t.Context(), o))(t)
				if len(found) == 0 || summary.Damage > 0 != c.damage || !c.damage && summary.Records != backupRecords {
					t.Errorf("%+v: %v", summary, found)
				}
			}
			kit.Must(stream.Restore(t.Context(), "backup", "restored", stream.BackupOptions{}))(t)
		})
	}
}
