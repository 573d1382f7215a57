package crash

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The capacity in bytes of the file that backs the device, at first and after it has grown.
const smallDevice, grownDevice = 12 << 20, 192 << 20

// On an overcommitted device, syncs fail, and a retried sync may succeed although bytes are lost. Nothing that is
// missing from the device is acknowledged or shown as durable, not even pages that a reader has mapped. Errors are
// typed and the process survives. Once the device has grown, the engine recovers by itself, or at the latest after a
// remount and Open, with every byte that was acknowledged as synced. (F4, A2)
func TestFailingDevice(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	for _, fs := range []FileSystem{
		{Name: "journal", Type: "ext4", Bytes: 128 << 20, Make: []string{"-b", "4096", "-J", "size=4"}},
		{Name: "no journal", Type: "ext4", Bytes: 128 << 20, Make: []string{"-b", "4096", "-O", "^has_journal"}, Repair: true},
	} {
		t.Run(fs.Name, func(t *testing.T) {
			if args := childArgs(); args != nil {
				if args[0] == "after" {
					afterFailure(t, args[1], args[2])
					return
				}
				seed := kit.Must(strconv.ParseUint(args[4], 10, 64))(t)
				exhaustDevice(t, args[1], args[2], args[3], random(seed, 23))
				return
			}
			first := kit.Seed(t)
			for round := range environ() {
				failDevice(t, fs, first+uint64(round))
			}
		})
	}
}

func failDevice(t *testing.T, fs FileSystem, seed uint64) {
	ground, err := OpenMount("", Tmpfs(smallDevice))
	if err == nil {
		defer closeMount(t, ground)
		var m *Mount
		if m, err = OpenMount(ground.Dir, fs); err == nil {
			defer closeMount(t, m)
			limitToOnePage(t, m.Device)
			dir, book := filepath.Join(m.Dir, "data"), filepath.Join(t.TempDir(), "book")
			runInChild(t, "fail", dir, book, ground.Dir, strconv.FormatUint(seed, 10))
			kit.Check(t, errors.Join(m.Unmount(), m.Mount()))
			runInChild(t, "after", dir, book)
		}
	}
	if errors.Is(err, ErrNoMount) {
		t.Skip(err)
	}
	kit.Check(t, err)
}

// limitToOnePage limits a loop device to one page per request. Otherwise it reports success for a longer write of which
// only the start fits, and the next sync succeeds although the rest is lost.
func limitToOnePage(t *testing.T, device string) {
	name := filepath.Join("/sys/block", filepath.Base(device), "queue", "max_sectors_kb")
	old, err := os.ReadFile(name)
	if err == nil {
		err = os.WriteFile(name, []byte("4"), 0)
	}
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { os.WriteFile(name, old, 0) })
}

func closeMount(t *testing.T, m *Mount) {
	if err := m.Close(); err != nil {
		t.Error(err)
	}
}

// exhaustDevice writes until the device is full and for a while longer. It then grows the device and checks the
// recovery.
func exhaustDevice(t *testing.T, dir, name, ground string, r *rand.Rand) {
	ctx := t.Context()
	eng := openAt(t, dir, stream.Options{SyncInterval: time.Duration(between(r, 1, 50)) * time.Millisecond})
	createTopic(t, eng, "t", stream.TopicConfig{Partitions: 3, SegmentBytes: int64(between(r, 1, 16)) << 20})
	book := newBook()
	tps := []stream.TopicPartition{part("t", 0), part("t", 1), part("t", 2)}
	durable, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Reset: stream.ResetEarliest, Visibility: stream.Durable, MaxWait: -1,
	})
	if err == nil {
		err = durable.Assign(tps...)
	}
	kit.Check(t, err)
	var senders []*sender
	for i, acks := range []stream.Acks{stream.AcksSynced, stream.AcksSynced, stream.AcksWritten} {
		senders = append(senders, book.sender(t, eng, "sender"+strconv.Itoa(i), acks))
	}
	eventually(t, "J1: the journal is used", func() error { return senders[0].startJournal(ctx, dir, tps) })
	allowed := []error{stream.ErrPartitionFailed, stream.ErrMetaFailed, stream.ErrCorrupt, stream.ErrDiskFull}
	burst := func() (failed int) {
		errs := make([]error, len(senders))
		var wg sync.WaitGroup
		for i, s := range senders {
			r := random(r.Uint64(), 24)
			wg.Go(func() {
				for range 50 {
					for _, err := range s.sendToEach(ctx, tps[r.IntN(len(tps)):]) {
						if err != nil && !oneOf(err, allowed...) {
							t.Errorf("F4: an append: %v", err)
						}
						errs[i] = errors.Join(errs[i], err)
					}
				}
			})
		}
		wg.Wait()
		for _, err := range errs {
			if err != nil {
				failed++
			}
		}
		for {
			rs, err := durable.Poll(ctx, 1000)
			if where := (*stream.PartitionError)(nil); errors.As(err, &where) {
				durable.Resume(where.TopicPartition)
				break
			}
			if err != nil || len(rs) == 0 {
				if !isTyped(err) {
					t.Errorf("F4: a poll: %v", err)
				}
				break
			}
			book.markDurable(t, rs)
		}
		return failed
	}
	bursts, after := 0, 0
	for after < 5 {
		if bursts++; bursts > 2000 {
			t.Fatal("F4: the device does not fail")
		}
		if burst() > 0 {
			after++
		}
	}
	t.Logf("failed after %d bursts", bursts-after)

	kit.Check(t, unix.Mount("", ground, "", unix.MS_REMOUNT, fmt.Sprintf("size=%d", grownDevice)))
	var st unix.Statfs_t
	kit.Check(t, unix.Statfs(dir, &st))
	if err := syncs(dir); err != nil || st.Flags&unix.ST_RDONLY != 0 {
		t.Logf("nothing can come back before the file system is mounted again (%v)", err)
	} else {
		again := time.NewTicker(50 * time.Millisecond)
		back := false
		for begin := time.Now(); !back && time.Since(begin) < time.Minute; <-again.C {
			back = burst() == 0
		}
		again.Stop()
		if !back {
			t.Error("F4: the disk works, and not everything has come back by itself")
		}
		book.verify(t, eng, true, tps...)
	}
	if err := eng.Close(); !isTyped(err) {
		t.Errorf("F4: close: %v", err)
	}
	book.save(t, name)
}

// syncs reports whether a new file in dir can be written and synced.
func syncs(dir string) error {
	f, err := os.Create(filepath.Join(dir, "probe"))
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, 64<<10))
	err = errors.Join(err, f.Sync(), f.Close(), os.Remove(f.Name()))
	d, derr := os.Open(dir)
	if derr != nil {
		return derr
	}
	return errors.Join(err, d.Sync(), d.Close())
}
