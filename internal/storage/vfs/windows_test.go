package vfs

import (
	"io/fs"
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestSimWithWindowsRules(t *testing.T) {
	disk := NewSim(1).UseWindowsRules().Crash().Cut(Cut{})
	kit.Check(t, disk.Mkdir("/d"))
	put(t, disk, "/d/open", "old")
	put(t, disk, "/d/other", "new")
	f := kit.Must(disk.OpenRead("/d/open"))(t)
	kit.Is(t, disk.Rename("/d/other", "/d/open"), errInUse)
	kit.Is(t, disk.Rename("/d", "/e"), errInUse)

	kit.Check(t, disk.Remove("/d/open"))
	kit.Eq(t, "names while the file is open", len(kit.Must(disk.List("/d"))(t)), 2)
	_, err := disk.OpenRead("/d/open")
	kit.Is(t, err, errInUse)
	_, err = disk.Create("/d/open", 0)
	kit.Is(t, err, errInUse)
	kit.Check(t, f.Close())
	_, err = disk.Stat("/d/open")
	kit.Is(t, err, fs.ErrNotExist)

	table := kit.Must(disk.Pebble().Open("/d/other"))(t)
	kit.Is(t, disk.Remove("/d/other"), errInUse)
	kit.Is(t, disk.Rename("/d/other", "/d/open"), errInUse)
	kit.Check(t, table.Close())
	kit.Check(t, disk.Rename("/d", "/e"))
}

// A crash keeps a name whose removal was waiting for a close. Closing the file in the image then removes the name from neither disk.
func TestCrashForgetsRemovalsThatWait(t *testing.T) {
	disk := NewSim(1).UseWindowsRules()
	put(t, disk, "/open", "x")
	f := kit.Must(disk.OpenRead("/open"))(t)
	defer f.Close()
	kit.Check(t, disk.Remove("/open"))

	crashed := disk.Crash()
	kit.Check(t, kit.Must(crashed.OpenRead("/open"))(t).Close())
	kit.Eq(t, "names in the image", len(kit.Must(crashed.List("/"))(t)), 1)
	kit.Eq(t, "names in the original", len(kit.Must(disk.List("/"))(t)), 1)
}

// Open files and their directory are removed at once, and stay readable. Nothing is left after they are closed, or
// after a crash and RemoveLeftovers.
func TestRemoveTreeWithOpenFiles(t *testing.T) {
	for name, disk := range map[string]FS{"disk": NewDisk(), "sim": NewSim(1), "windows": NewSim(1).UseWindowsRules()} {
		t.Run(name, func(t *testing.T) {
			defer disk.Close()
			root := "/"
			if IsDisk(disk) {
				root = NameOf(t.TempDir())
			}
			dir := path.Join(root, "d")
			kit.Check(t, disk.Mkdir(dir))
			put(t, disk, dir+"/open", "x")
			f := kit.Must(disk.OpenRead(dir + "/open"))(t)
			kit.Check(t, RemoveTree(disk, dir))
			_, err := disk.Stat(dir)
			kit.Is(t, err, fs.ErrNotExist)
			kit.Must(f.ReadAt(make([]byte, 1), 0))(t)
			if sim, ok := disk.(*Sim); ok {
				crashed := sim.Crash()
				RemoveLeftovers(crashed, root)
				kit.Eq(t, "left after a crash", kit.Must(crashed.List(root))(t), []Info{})
			}
			kit.Check(t, f.Close())
			kit.Eq(t, "left", kit.Must(disk.List(root))(t), []Info{})
		})
	}
}
