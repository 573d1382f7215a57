package engine_test

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// logTraffic returns how many bytes of partitions' files fn reads and writes.
func logTraffic(disk *vfs.Sim, fn func()) (read, written int64) {
	var reads, writes atomic.Int64
	disk.Inject(func(op vfs.Op) error {
		switch {
		case strings.Contains(op.Name, "meta/") || !strings.Contains(path.Base(op.Name), "0000"):
		case op.Kind == vfs.OpRead || op.Kind == vfs.OpWindow:
			reads.Add(int64(op.Len))
		case op.Kind == vfs.OpWrite:
			writes.Add(int64(op.Len))
		}
		return nil
	})
	defer disk.Inject(nil)
	fn()
	return reads.Load(), writes.Load()
}

// appendKiB appends records of 1 KiB to a-0, four in a batch.
func appendKiB(t *testing.T, eng *stream.Engine, n int) {
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
	for i := range n {
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 1<<10)}, nil)
		if i%4 == 3 {
			kit.Check(t, p.Flush(t.Context()))
		}
	}
	kit.Check(t, p.Close(t.Context()))
}

// An update reads and writes about what has changed, also inside a large segment. Reread reads it all. (H6)
func TestBackupUpdateFollowsTheChange(t *testing.T) {
	kit.Slow(t)
	const logKiB, changeKiB = 4 << 10, 8
	for name, c := range map[string]struct {
		segmentBytes int64
		o            stream.BackupOptions
	}{
		"one segment":     {1 << 30, stream.BackupOptions{}},
		"linked segments": {300 << 10, stream.BackupOptions{}},
		"copied segments": {300 << 10, stream.BackupOptions{NoHardLinks: true}},
	} {
		t.Run(name, func(t *testing.T) {
			disk, o := vfs.NewSim(1), c.o
			o.Rate = -1
			// A background sync would write index entries while the traffic is counted.
			eng := openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{SyncInterval: time.Hour, CleanInterval: time.Hour}))
			kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: c.segmentBytes}))
			update := func() { kit.Must(eng.BackupWith(t.Context(), "/backup", o))(t) }
			appendKiB(t, eng, logKiB)
			update()
			appendKiB(t, eng, changeKiB)
			if read, written := logTraffic(disk, update); read > 8*changeKiB<<10 || written > 2*changeKiB<<10 {
				t.Errorf("after %d KiB, an update has read %d bytes and written %d", changeKiB, read, written)
			}
			o.Reread = true
			if read, written := logTraffic(disk, update); read < 2*logKiB<<10 || written > 0 {
				t.Errorf("Reread has read %d bytes and written %d", read, written)
			}
			restored := openUntilCleanup(t, "/backup", *internals.OnFS(disk, stream.Options{}))
			kit.Eq(t, "records", len(rig.ReadAll(t, restored, rig.TP("a", 0))), logKiB+changeKiB)
		})
	}
}

// Reread replaces what the backup's disk has damaged without a trace, and finds such damage in the source. (H6)
func TestBackupReread(t *testing.T) {
	disk, ctx := vfs.NewSim(1), t.Context()
	eng := backupSource(t, "/data", *internals.OnFS(disk, stream.Options{}))
	o := stream.BackupOptions{NoHardLinks: true, Reread: true}
	kit.Must(eng.BackupWith(ctx, "/backup", o))(t)
	kit.Check(t, disk.FlipBit("/backup"+segmentZero+".log", 30))
	kit.Must(eng.BackupWith(ctx, "/backup", o))(t)
	wantBackup(t, disk, "/backup", backupRecords)
	kit.Check(t, disk.FlipBit("/data"+segmentZero+".log", 30))
	_, err := eng.BackupWith(ctx, "/backup", o)
	kit.Is(t, err, stream.ErrCorrupt)
	wantBackup(t, disk, "/backup", backupRecords)
}

// An update still finds damage in new records, and a segment that has gone from the source. (H6)
func TestBackupUpdateVerifiesTheChange(t *testing.T) {
	for name, harm := range map[string]func(disk *vfs.Sim, segments []string, end int64) error{
		"new record":     func(disk *vfs.Sim, s []string, end int64) error { return disk.FlipBit(s[len(s)-1], end+30) },
		"first segment":  func(disk *vfs.Sim, s []string, _ int64) error { return disk.Remove(s[0]) },
		"middle segment": func(disk *vfs.Sim, s []string, _ int64) error { return disk.Remove(s[1]) },
	} {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", restart ", restart), func(t *testing.T) {
				disk := vfs.NewSim(1)
				eng := backupSource(t, "/data", *internals.OnFS(disk, stream.Options{}))
				kit.Check(t, eng.Backup(t.Context(), "/backup"))
				var segments []string
				var end int64
				for _, i := range kit.Must(disk.List("/backup/topics/a-0"))(t) {
					if path.Ext(i.Name) == ".log" {
						segments, end = append(segments, "/data/topics/a-0/"+i.Name), i.Size
					}
				}
				rig.Fill(t, eng, rig.TP("a", 0), backupRecords, backupRecords+1)
				if restart {
					kit.Check(t, eng.Close())
					eng = openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{}))
				}
				kit.Check(t, harm(disk, segments, end))
				kit.Is(t, eng.Backup(t.Context(), "/backup"), stream.ErrCorrupt)
				wantBackup(t, disk, "/backup", backupRecords)
			})
		}
	}
}

// Records that a power cut takes from the source after a backup leave it with the next update, also if the records that
// replace them end in the same bytes. (H6)
func TestBackupUpdateAfterALostEnd(t *testing.T) {
	value := func(first byte) []byte { return append([]byte{first}, make([]byte, 16<<10)...) }
	write := func(eng *stream.Engine, first byte) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: value(first)}))(t)
		kit.Check(t, eng.Backup(t.Context(), "/backup"))
	}
	disk := vfs.NewSim(1)
	eng := openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{SyncInterval: 1 << 50}))
	rig.Create(t, eng, "a", 1)
	kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
	write(eng, 'x')
	disk = disk.Cut(vfs.Cut{})
	write(openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{})), 'y')
	got := rig.ReadAll(t, openUntilCleanup(t, "/backup", *internals.OnFS(disk, stream.Options{})), rig.TP("a", 0))
	kit.Eq(t, "records", len(got), 2)
	kit.Eq(t, "the second begins with", string(got[1].Value[:1]), "y")
}

// An update that fails after it has appended to a segment leaves the older backup. A copy of that made of hard links,
// as tools for rotation make them, is never changed. (H2, H3)
func TestBackupUpdateAppendsSafely(t *testing.T) {
	disk, ctx := vfs.NewSim(1), t.Context()
	const segment = "/backup" + segmentZero + ".log"
	size := func(name string) int64 { return kit.Must(disk.Stat(name))(t).Size }
	eng := openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{}))
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
	kit.Check(t, eng.Backup(ctx, "/backup"))
	listed := size(segment)
	rig.Fill(t, eng, rig.TP("a", 0), 3, 6)
	disk.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate && path.Base(op.Name) == "BACKUP" {
			return syscall.EIO
		}
		return nil
	})
	kit.Is(t, eng.Backup(ctx, "/backup"), stream.ErrStorage)
	disk.Inject(nil)
	kit.Eq(t, "the segment has grown", size(segment) > listed, true)
	wantBackup(t, disk, "/backup", 3)
	opened := disk.Crash()
	kit.Check(t, vfs.Link(opened, segment, "/rotated"))
	kit.Check(t, openUntilCleanup(t, "/backup", *internals.OnFS(opened, stream.Options{})).Close())
	wantBackup(t, opened, "/backup", 3)
	kit.Eq(t, "size of the other link", kit.Must(opened.Stat("/rotated"))(t).Size, size(segment))

	kit.Check(t, errors.Join(eng.Backup(ctx, "/backup"), vfs.Link(disk, segment, "/rotated")))
	rotated := size("/rotated")
	rig.Fill(t, eng, rig.TP("a", 0), 6, 9)
	kit.Check(t, eng.Backup(ctx, "/backup"))
	kit.Eq(t, "size of the other link", size("/rotated"), rotated)
	wantBackup(t, disk, "/backup", 9)
}

// A backup, and the read-only engine that a restore uses, hold neither the keys of the store nor its files in
// memory. On Windows they hold its files once. (H6)
func TestBackupStreamsTheStore(t *testing.T) {
	kit.Slow(t)
	t.Chdir(t.TempDir())
	const partitions, valueBytes = 100, 1 << 10
	groups, random := kit.Size(300, 600), kit.Rand(t)
	eng := openUntilCleanup(t, "data", stream.Options{})
	rig.Create(t, eng, "a", partitions)
	for g := range groups {
		offsets := stream.Offsets{}
		for n := range int32(partitions) {
			text := make([]byte, valueBytes)
			for i := range text {
				text[i] = byte('0' + random.IntN(64))
			}
			offsets[rig.TP("a", n)] = stream.OffsetMetadata{Metadata: string(text)}
		}
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: fmt.Sprint(g)})
		kit.Check(t, errors.Join(c.CommitOffsets(t.Context(), offsets), c.Close(t.Context())))
	}
	kit.Check(t, eng.Close())

	before, peak := kit.LiveHeap(), int64(0)
	disk := vfs.NewDisk()
	defer disk.Close()
	watched := createWatcher{disk, func() { peak = max(peak, kit.LiveHeap()) }}
	eng = openUntilCleanup(t, "data", *internals.OnFS(watched, stream.Options{ReadOnly: true}))
	kit.Check(t, eng.Backup(t.Context(), "backup"))
	// In half of the runs with the race detector, 8 MiB of pebble's cache are on Go's heap even with cgo.
	most := (6+8)<<20 + kit.StoreOnHeap()
	if vfs.HasWindowsRules(disk) { // an open table could not be removed by a writer, so it is copied
		for _, file := range kit.Must(disk.List("data/meta"))(t) {
			most += file.Size
		}
	}
	if peak-before > most {
		t.Errorf("%d more bytes are in use for a store of %d", peak-before, groups*partitions*valueBytes)
	}
}

// createWatcher calls a function before a file is created.
type createWatcher struct {
	vfs.FS
	before func()
}

func (w createWatcher) Create(name string, limit int64) (vfs.File, error) {
	w.before()
	return w.FS.Create(name, limit)
}
