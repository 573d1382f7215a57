package crash

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Open returns a clear error for an unwritable directory, existing or not, and succeeds once it is writable. (F5)
func TestReadOnlyDirectory(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	m := NewMount(t, fastDir(), FileSystems()[0])
	dir := filepath.Join(m.Dir, "data")
	book := newBook()
	eng := openAt(t, dir, stream.Options{})
	createTopic(t, eng, "t", stream.TopicConfig{})
	book.sender(t, eng, "first", stream.AcksSynced).sendAll(t, part("t", 0), 10)
	kit.Check(t, eng.Close())
	fails := func(why error, dirs ...string) {
		t.Helper()
		for _, dir := range dirs {
			eng, err := stream.Open(dir, nil)
			if err == nil {
				eng.Close()
			}
			if !errors.Is(err, why) {
				t.Errorf("F5: open %s: %v, want %v", dir, err, why)
			}
		}
	}
	opens := func(name string) {
		t.Helper()
		eng := openAt(t, dir, stream.Options{})
		book.verify(t, eng, false, part("t", 0))
		book.sender(t, eng, name, stream.AcksSynced).sendAll(t, part("t", 0), 1)
		if err := eng.Close(); err != nil {
			t.Error(err)
		}
	}

	kit.Check(t, m.Remount(unix.MS_RDONLY))
	fails(unix.EROFS, dir, filepath.Join(m.Dir, "other"))
	kit.Check(t, m.Remount(0))
	opens("second")

	if _, err := run("chattr", "-R", "+i", dir); err != nil {
		t.Skip(err)
	}
	fails(os.ErrPermission, dir)
	kit.Must(run("chattr", "-R", "-i", dir))(t)
	opens("third")
}

// If the file system turns read-only under a running engine, appends and commits fail with typed errors and reads
// continue. The process survives, Close returns, and acknowledged data is present after a remount. (F5, F4)
func TestFileSystemTurnsReadOnly(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	if args := childArgs(); args != nil {
		if args[0] == "after" {
			afterFailure(t, args[1], args[2])
			return
		}
		turnReadOnly(t, args[1], args[2], args[3])
		return
	}
	fs := FileSystems()[0]
	fs.Options = "errors=remount-ro"
	m := NewMount(t, fastDir(), fs)
	trigger := "/sys/fs/ext4/" + filepath.Base(m.Device) + "/trigger_fs_error"
	if _, err := os.Stat(trigger); err != nil {
		t.Skip(err)
	}
	dir, book := filepath.Join(m.Dir, "data"), filepath.Join(t.TempDir(), "book")
	runInChild(t, "fail", dir, book, trigger)
	kit.Check(t, errors.Join(m.Unmount(), m.Mount()))
	runInChild(t, "after", dir, book)
}

func turnReadOnly(t *testing.T, dir, name, trigger string) {
	ctx := t.Context()
	eng := openAt(t, dir, stream.Options{})
	createTopic(t, eng, "t", stream.TopicConfig{Partitions: 2})
	book := newBook()
	tps := []stream.TopicPartition{part("t", 0), part("t", 1)}
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "g", ManualCommit: true})
	if err == nil {
		err = c.Assign(tps...)
	}
	kit.Check(t, err)
	senders := []*sender{book.sender(t, eng, "synced", stream.AcksSynced), book.sender(t, eng, "written", stream.AcksWritten)}
	for _, s := range senders {
		for _, tp := range tps {
			s.sendAll(t, tp, 200)
		}
	}
	senders[0].sendAll(t, tps[1], 1)
	senders[0].sendAll(t, tps[0], 1)

	kit.Check(t, os.WriteFile(trigger, []byte("1"), 0))
	failed := []error{stream.ErrPartitionFailed, stream.ErrMetaFailed}
	for i, s := range senders {
		// For records that are only written, the background sync is the first to see the failure.
		eventually(t, "the failure of "+s.name, func() error {
			if _, err := s.send(ctx, tps[i]); !oneOf(err, failed...) {
				return errors.Join(errors.New("not a failure"), err)
			}
			return nil
		})
	}
	if err := c.CommitOffsets(ctx, stream.Offsets{tps[0]: {Offset: 1, LeaderEpoch: -1}}); !oneOf(err, failed...) {
		t.Errorf("F5: a commit: %v", err)
	}
	if err := eng.Admin().CreateTopic(ctx, "u", stream.TopicConfig{}); !oneOf(err, failed...) {
		t.Errorf("F5: a new topic: %v", err)
	}
	book.verify(t, eng, true, tps...)
	if err := eng.Close(); err == nil || !isTyped(err) {
		t.Errorf("F5: close: %v", err)
	}
	book.save(t, name)
}

// afterFailure opens the directory once the file system works again. All durable data must be present, and the engine
// must be usable.
func afterFailure(t *testing.T, dir, name string) {
	book := loadBook(t, name)
	eng := openAt(t, dir, stream.Options{})
	var tps []stream.TopicPartition
	for tp := range book.Acked {
		tps = append(tps, tp)
	}
	book.verify(t, eng, true, tps...)
	after := newBook()
	for _, tp := range tps {
		after.sender(t, eng, "after", stream.AcksSynced).sendAll(t, tp, 10)
	}
	if err := eng.Close(); err != nil {
		t.Error(err)
	}
}
