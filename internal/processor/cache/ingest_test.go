package cache

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Whichever file operation fails during a flush and a scan, no read is wrong. The files then have the old state or the new, also after
// a power cut at that moment.
func TestFaultsDuringAFlush(t *testing.T) {
	before := vfs.NewSim(1)
	c := openOn(t, before)
	setAll(t, c, 0, 2, []byte("old"))
	c.Close()
	older, newer := "[k0000000=old k0000001=old]", "[k0000001=old k0000002=new]"

	for at := int64(1); ; at++ {
		disk := before.Crash()
		c := openOn(t, disk)
		kit.Check(t, c.Apply(BatchOf(Pair{Key: keyOf(0)}, Pair{keyOf(2), []byte("new")})))
		var count atomic.Int64
		var cut *vfs.Sim
		disk.Inject(func(vfs.Op) error {
			if count.Add(1) != at {
				return nil
			}
			cut = disk.Cut(vfs.Cut{Seed: uint64(at), Keep: -1})
			return errors.New("broken")
		})
		flushErr := c.Flush()
		if pairs, _, err := c.Scan(allKeys, 10); err == nil {
			kit.Eq(t, fmt.Sprint("pairs after failure ", at), pairs, []Pair{{keyOf(1), []byte("old")}, {keyOf(2), []byte("new")}})
		}
		c.Close()
		if cut == nil {
			return
		}

		for _, left := range []*vfs.Sim{disk, cut} {
			got := fmt.Sprint(firstPairs(t, openOn(t, left), allKeys, 10))
			mayBeOld := flushErr != nil || left == cut
			kit.Eq(t, fmt.Sprint(got, " after failure ", at), got == newer || (mayBeOld && got == older), true)
			_, err := left.Stat("/cache/" + unfinishedTable)
			kit.Eq(t, "the unfinished table is gone", err != nil, true)
		}
	}
}

// A flush leaves the space that is kept for the engine.
func TestFlushWithoutRoom(t *testing.T) {
	c := kit.Must(Open(vfs.NewSim(1), "/cache", vfs.Unlimited))(t)
	defer c.Close()
	setAll(t, c, 0, 1, []byte("v"))
	kit.Is(t, c.Flush(), kafka.ErrDiskFull)
}

// After Purge, no file names a key that was deleted in the first table, or in one whose keys are all higher.
func TestPurgeOfDeletedKeys(t *testing.T) {
	const secret = "q7Zx1Lw9Kd"
	disk := vfs.NewMemory()
	c := openOn(t, disk)
	for _, prefix := range []string{"a", "b"} {
		kit.Check(t, c.Apply(BatchOf(Pair{Key: prefix + secret}, Pair{prefix + "z", []byte("v")})))
		kit.Check(t, c.Purge())
		for _, info := range kit.Must(disk.List("/cache"))(t) {
			file := kit.Must(disk.Pebble().Open("/cache/" + info.Name))(t)
			kit.Eq(t, "the key is in "+info.Name, strings.Contains(string(kit.Must(io.ReadAll(file))(t)), secret), false)
			kit.Check(t, file.Close())
		}
	}
}
