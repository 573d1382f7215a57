package engine_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	backupRecords = 40
	segmentZero   = "/topics/a-0/00000000000000000000"
)

func openUntilCleanup(t *testing.T, dir string, o stream.Options) *stream.Engine {
	t.Helper()
	eng := kit.Must(stream.Open(dir, &o))(t)
	t.Cleanup(func() { _ = eng.Close() })
	return eng
}

// backupSource opens an engine whose topic "a" has some sealed segments.
func backupSource(t *testing.T, dir string, o stream.Options) *stream.Engine {
	eng := openUntilCleanup(t, dir, o)
	fillSealedSegments(t, eng, backupRecords)
	return eng
}

// fillSealedSegments creates topic "a" with small segments, and appends records one by one.
func fillSealedSegments(t *testing.T, eng *stream.Engine, records int) {
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{
		Partitions: 1, SegmentBytes: 1 << 10, Config: map[string]string{"index.interval.bytes": "100"},
	}))
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
	for _, v := range rig.Numbers(0, records) {
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte(v)}))(t)
	}
}

func wantBackup(t *testing.T, fsys vfs.FS, dir string, records int) {
	t.Helper()
	eng := openUntilCleanup(t, dir, *internals.OnFS(fsys, stream.Options{ReadOnly: true}))
	kit.Eq(t, "records in "+dir, rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, records))
}

// filesUnder returns the contents of all files by name.
func filesUnder(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	kit.Check(t, filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && d.Name() != "BALLAST" && !strings.HasSuffix(filepath.ToSlash(name), "meta/LOCK") {
			all[name] = string(kit.Must(os.ReadFile(name))(t))
		}
		return err
	}))
	return all
}

func overwriteAt(t *testing.T, fsys vfs.FS, name string, pos int64) {
	f := kit.Must(fsys.Open(name, 0))(t)
	kit.Must(f.WriteAt([]byte("damage"), pos))(t)
	kit.Check(t, f.Close())
}

// A destination that is not ours to replace is refused with the reason, and stays as it is. (H2)
func TestBackupRefusesOtherDestinations(t *testing.T) {
	t.Chdir(t.TempDir())
	ctx, eng := t.Context(), backupSource(t, "data", stream.Options{})
	kit.Check(t, errors.Join(os.MkdirAll("x/photos", 0o755), os.WriteFile("x/photos/cat", nil, 0o644),
		eng.Backup(ctx, "x/used"), streamtest.New(t).Backup(ctx, "x/other"),
		openUntilCleanup(t, "x/plain", stream.Options{}).Close()))
	label := kit.Must(os.ReadFile("x/used/BACKUP"))(t)
	used := openUntilCleanup(t, "x/used", stream.Options{})
	kit.Is(t, eng.Backup(ctx, "x/used"), stream.ErrLocked)
	_, err := stream.Restore(ctx, "x/used", "new", stream.BackupOptions{})
	kit.Is(t, err, stream.ErrLocked)
	kit.Check(t, used.Close())
	kit.Check(t, os.WriteFile("x/used/BACKUP", label, 0o644)) // as an older version leaves it
	reasons := map[string]string{
		"": "empty", "x/photos": `holds "cat"`, "x/photos/cat": "not a directory", "x/plain": "a data directory",
		"x/other": "another engine", "x/used": "opened for writing",
		"data": "in one another", "data/new/backup": "in one another", ".": "in one another",
	}
	linkErr := os.Symlink("data/topics", "link")
	if _, err := os.Lstat("link"); linkErr == nil && err == nil { // Wine reports success, and makes no link
		reasons["link/backup"] = "in one another"
	}
	before := filesUnder(t, "x")
	for dir, reason := range reasons {
		err := eng.Backup(ctx, dir)
		kit.Is(t, err, stream.ErrInvalidConfig)
		kit.Contains(t, err.Error(), dir, reason)
	}
	_, err = stream.Restore(ctx, "x/used", "x/other", stream.BackupOptions{})
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Eq(t, "files", filesUnder(t, "x"), before)
}

// Only sealed files are linked, foreign files stay out, and a restored directory shares nothing and goes on with the
// backup. (H3)
func TestBackupLinksSealedFilesOnly(t *testing.T) {
	t.Chdir(t.TempDir())
	eng := backupSource(t, "data", stream.Options{})
	kit.Check(t, errors.Join(os.WriteFile("data/inspect.path", nil, 0o600), eng.Backup(t.Context(), "backup")))
	kit.Eq(t, "entries", kit.Must(fs.Glob(os.DirFS("backup"), "*"))(t),
		[]string{"BACKUP", "LOCK", "RUNNEL", "meta", "topics"})
	kit.Must(stream.Restore(t.Context(), "backup", "restored", stream.BackupOptions{}))(t)
	names := kit.Must(fs.Glob(os.DirFS("data"), "topics/a-0/*.log"))(t)
	for i, name := range names {
		stat := func(dir string) fs.FileInfo { return kit.Must(os.Stat(dir + "/" + name))(t) }
		kit.Eq(t, name+" is linked", os.SameFile(stat("data"), stat("backup")), i < len(names)-1)
		kit.Eq(t, name+" is restored as a link", os.SameFile(stat("restored"), stat("backup")), false)
		kit.Eq(t, "time of "+name, stat("restored").ModTime(), stat("data").ModTime())
	}
	restored := openUntilCleanup(t, "restored", stream.Options{})
	rig.Fill(t, restored, rig.TP("a", 0), backupRecords, 50)
	kit.Check(t, restored.Backup(t.Context(), "backup"))
	wantBackup(t, nil, "backup", 50)
}

// An engine never changes a file that has a second name: not by recovery, rebuilds, appends or Close. (H3)
func TestSharedFilesAreNeverChanged(t *testing.T) {
	t.Chdir(t.TempDir())
	kit.Check(t, errors.Join(backupSource(t, "data", stream.Options{}).Backup(t.Context(), "backup"),
		os.Mkdir("links", 0o755), os.Remove("backup/BACKUP")))
	disk, logs := vfs.NewDisk(), kit.Must(filepath.Glob("backup/topics/a-0/*.log"))(t)
	last := logs[len(logs)-1]
	overwriteAt(t, disk, last, kit.Must(os.Stat(last))(t).Size()) // a torn tail
	overwriteAt(t, disk, "backup"+segmentZero+".timeindex", 0)
	for name := range filesUnder(t, "backup/topics") {
		kit.Check(t, os.Link(name, "links/"+filepath.Base(name)))
	}
	before := filesUnder(t, "links")
	eng := openUntilCleanup(t, "backup", stream.Options{})
	kit.Must(eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(1), rig.TP("a", 0)))(t)
	rig.Fill(t, eng, rig.TP("a", 0), backupRecords, 45)
	kit.Check(t, eng.Verify(t.Context(), func(d *stream.CorruptError) { t.Error(d) }))
	kit.Check(t, errors.Join(eng.Close(), disk.Close()))
	for name, now := range filesUnder(t, "links") {
		if now != before[name] {
			t.Errorf("%s was changed in place", name)
		}
	}
	wantBackup(t, nil, "backup", 45)
}

// An update takes over equal files and replaces damaged ones. A damaged source never replaces a good backup, until the
// loss is accepted. (H2)
func TestBackupUpdateAndDamage(t *testing.T) {
	disk, ctx, o := vfs.NewSim(1), t.Context(), stream.BackupOptions{NoHardLinks: true}
	eng := backupSource(t, "/data", *internals.OnFS(disk, stream.Options{}))
	linked := kit.Must(eng.BackupWith(ctx, "/backup", stream.BackupOptions{}))(t)
	copied := kit.Must(eng.BackupWith(ctx, "/backup", o))(t)
	again := kit.Must(eng.BackupWith(ctx, "/backup", o))(t)
	var metadata int64
	for _, file := range kit.Must(disk.List("/backup/meta"))(t) {
		metadata += file.Size
	}
	if linked.Linked == 0 || copied.Copied != linked.Linked || again.Copied != 0 || again.Metadata != metadata ||
		again.Reused != linked.Copied+linked.Linked {
		t.Fatalf("linked %+v, copied %+v, again %+v; the metadata has %d bytes", linked, copied, again, metadata)
	}
	overwriteAt(t, disk, "/backup"+segmentZero+".log", 30)
	kit.Must(eng.BackupWith(ctx, "/backup", o))(t)
	overwriteAt(t, disk, "/data"+segmentZero+".log", 30)
	var d *stream.CorruptError
	if err := eng.Backup(ctx, "/backup"); !errors.As(err, &d) || d.File != "/data"+segmentZero+".log" {
		t.Fatalf("backup of a damaged engine: %v", err)
	}
	wantBackup(t, disk, "/backup", backupRecords)
	kit.Check(t, errors.Join(eng.SkipCorrupt(ctx, d.TopicPartition, d.From, d.To), eng.Backup(ctx, "/backup")))
}

// Skipped damage in a log's last batch stops neither a backup, nor its readers, nor its restore. No offset is reused.
func TestBackupWithASkippedLastBatch(t *testing.T) {
	disk, ctx := vfs.NewSim(1), t.Context()
	eng := openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{}))
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
	pos := kit.Must(kit.Must(internals.Broker(eng).Catalog.Topic("a"))(t).Partitions()[0].Log())(t).BatchBytes()
	rig.Fill(t, eng, rig.TP("a", 0), 1, 2)
	overwriteAt(t, disk, "/data"+segmentZero+".log", pos+22)
	kit.Is(t, eng.Backup(ctx, "/backup"), stream.ErrCorrupt)
	kit.Check(t, errors.Join(eng.SkipCorrupt(ctx, rig.TP("a", 0), 1, 2), eng.Backup(ctx, "/backup")))
	wantBackup(t, disk, "/backup", 1)
	kit.Check(t, openUntilCleanup(t, "/backup", *internals.OnFS(disk, stream.Options{ReadOnly: true})).Backup(ctx, "/restored"))
	eng = openUntilCleanup(t, "/restored", *internals.OnFS(disk, stream.Options{}))
	rig.Fill(t, eng, rig.TP("a", 0), 1, 2)
	got := rig.ReadAll(t, eng, rig.TP("a", 0))
	kit.Eq(t, "records", rig.Values(got), rig.Numbers(0, 2))
	kit.Eq(t, "last offset", got[len(got)-1].Offset, 2)
}

// A restored engine does not issue the producer ids that Kafka clients got after the backup, and may still use. (C4)
func TestBackupSkipsProducerIDs(t *testing.T) {
	o := *internals.OnFS(vfs.NewSim(1), stream.Options{})
	eng := openUntilCleanup(t, "/data", o)
	kit.Check(t, eng.Backup(t.Context(), "/backup"))
	used := kit.Must(internals.Broker(eng).Producers.NewProducerID())(t)
	if id := kit.Must(internals.Broker(openUntilCleanup(t, "/backup", o)).Producers.NewProducerID())(t); id <= used {
		t.Errorf("id %d after %d", id, used)
	}
}

// A backup whose last segment was cut short is damaged, and is not restored as if it had a torn tail.
func TestRestoreNoticesAShortBackup(t *testing.T) {
	t.Chdir(t.TempDir())
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
	kit.Check(t, errors.Join(eng.Backup(t.Context(), "backup"), os.Truncate("backup"+segmentZero+".log", 20)))
	_, err := stream.Restore(t.Context(), "backup", "restored", stream.BackupOptions{})
	kit.Is(t, err, stream.ErrCorrupt)
	_, err = stream.Open("restored", nil)
	kit.Contains(t, err.Error(), "has not finished")
}

// A slow backup keeps its rate and its instant, and holds up neither writers nor deletions. Cancel and Close end it.
func TestSlowBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, ctx, done := vfs.NewSim(1), t.Context(), make(chan error)
		eng := backupSource(t, "/data", *internals.OnFS(disk, stream.Options{}))
		var last stream.BackupProgress
		start := func(ctx context.Context) {
			go func() {
				_, err := eng.BackupWith(ctx, "/backup", stream.BackupOptions{
					Rate: 100, NoHardLinks: true, Progress: func(p stream.BackupProgress) { last = p },
				})
				done <- err
			}()
			synctest.Wait()
		}
		began := time.Now()
		start(ctx)
		rig.Fill(t, eng, rig.TP("a", 0), backupRecords, 50)
		kit.Check(t, eng.Admin().DeleteTopic(ctx, "a"))
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		kit.Eq(t, "seconds that writers took", time.Since(began)/time.Second, 0)
		kit.Check(t, <-done)
		if took := time.Since(began); !last.Verifying || last.Done != last.Total || took.Seconds() < float64(last.Total/100) {
			t.Errorf("%+v after %v", last, took)
		}
		cancelled, cancel := context.WithCancel(ctx)
		start(cancelled)
		cancel()
		kit.Is(t, <-done, context.Canceled)
		start(ctx)
		kit.Check(t, eng.Close())
		kit.Is(t, <-done, stream.ErrClosed)
		kit.Is(t, eng.Backup(ctx, "/backup"), stream.ErrClosed)
		wantBackup(t, disk, "/backup", backupRecords)
	})
}

// An engine of streamtest backs up to the real disk. A crash ends its backup, and leaves the older one.
func TestCrashDuringBackup(t *testing.T) {
	kit.Slow(t)
	dir := t.TempDir()
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		kit.Check(t, eng.Backup(t.Context(), dir))
		rig.Fill(t, eng, rig.TP("a", 0), 3, 5)
		done := make(chan error)
		go func() {
			_, err := eng.BackupWith(t.Context(), dir, stream.BackupOptions{Rate: 1})
			done <- err
		}()
		synctest.Wait()
		next := streamtest.Restart(t, eng)
		kit.Is(t, <-done, stream.ErrClosed)
		wantBackup(t, nil, dir, 3)
		kit.Check(t, next.Backup(t.Context(), dir))
		wantBackup(t, nil, dir, 5)
	})
}

// A backup works without hard links, and stops before it takes the space that appends need.
func TestBackupOnALimitedFileSystem(t *testing.T) {
	disk := vfs.NewSim(1)
	disk.Inject(vfs.Failing(vfs.OpLink, "", errors.ErrUnsupported))
	eng := backupSource(t, "/data", *internals.OnFS(disk, stream.Options{MinFree: 1 << 20}))
	kit.Check(t, errors.Join(eng.Backup(t.Context(), "/backup"), eng.Backup(t.Context(), "/backup")))
	disk.SetFree(2<<20 + 1000)
	kit.Is(t, eng.Backup(t.Context(), "/backup"), stream.ErrDiskFull)
	rig.Fill(t, eng, rig.TP("a", 0), backupRecords, 50)
	kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
	wantBackup(t, disk, "/backup", backupRecords)
}

// Once a writer has opened the directory, a read-only engine neither guesses outcomes nor makes a backup. (H4)
func TestReadOnlyEngineNoticesALaterWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, ctx := vfs.NewSim(1), t.Context()
		config := stream.ConsumerConfig{Isolation: stream.ReadCommitted, Topics: []string{"a"}, Reset: stream.ResetEarliest}
		kit.Check(t, backupSource(t, "/data", *internals.OnFS(disk, stream.Options{})).Close())
		reader := openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{ReadOnly: true}))
		c := rig.NewConsumer(t, reader, config)
		kit.Eq(t, "records", rig.Poll(t, c, 0), rig.Numbers(0, backupRecords))
		writer := openUntilCleanup(t, "/data", *internals.OnFS(disk, stream.Options{}))
		tx := kit.Must(rig.NewProducer(t, writer, stream.ProducerConfig{TransactionalID: "t"}).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		time.Sleep(time.Second) // until the reader looks for new records
		kit.Eq(t, "records of the open transaction", len(rig.Poll(t, c, 0)), 0)
		kit.Check(t, writer.Close())
		kit.Is(t, reader.Backup(ctx, "/backup"), stream.ErrLocked)
	})
}
