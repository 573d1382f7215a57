package crash

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Every file system keeps its files across a clean unmount. A power cut loses unsynced data and keeps synced data.
// Cleanup removes the file system completely.
func TestMountsLoseWhatIsNotSynced(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	for _, fs := range FileSystems() {
		t.Run(fs.Name, func(t *testing.T) {
			m, err := OpenMount(fastDir(), fs)
			if errors.Is(err, ErrNoMount) {
				t.Skip(err)
			}
			kit.Check(t, err)
			checkCut(t, m)
			device := m.Device
			if err := m.Close(); err != nil {
				t.Error(err)
			}
			mounts, err := os.ReadFile("/proc/self/mounts")
			if err != nil || bytes.Contains(mounts, []byte(m.Dir)) {
				t.Errorf("still mounted, or unknown: %v", err)
			}
			if _, err := os.Stat(m.Image); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("the image is still there: %v", err)
			}
			if out, _ := run("losetup", "--noheadings", "--output", "BACK-FILE", device); strings.Contains(out, m.Image) {
				t.Errorf("%s still holds %s", device, out)
			}
		})
	}
}

// A file system comes back from a power cut although another process has a copy of its mount, as a container does that
// has started meanwhile.
func TestRebootBesideAMountNamespace(t *testing.T) {
	m := NewMount(t, fastDir(), FileSystems()[0])
	other := exec.Command("cat")
	other.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	input := kit.Must(other.StdinPipe())(t)
	kit.Check(t, other.Start())
	defer func() { kit.Check(t, errors.Join(input.Close(), other.Wait())) }()

	kit.Check(t, m.Cut(CutAtOnce))
	kit.Check(t, m.Reboot())
	kit.Check(t, os.WriteFile(filepath.Join(m.Dir, "file"), nil, 0o644))
}

func checkCut(t *testing.T, m *Mount) {
	name := filepath.Join(m.Dir, "file")
	one, two := bytes.Repeat([]byte{1}, 8<<10), bytes.Repeat([]byte{2}, 8<<10)
	err := os.WriteFile(name, one, 0o644)
	if err == nil {
		err = errors.Join(m.Unmount(), m.Mount())
	}
	if err != nil {
		t.Error(err)
		return
	}
	got, err := os.ReadFile(name)
	if err != nil || !bytes.Equal(got, one) {
		t.Errorf("after a clean unmount: %d bytes, %v", len(got), err)
	}
	for _, synced := range []bool{false, true} {
		f, err := os.OpenFile(name, os.O_RDWR, 0)
		if err != nil {
			t.Error(err)
			return
		}
		_, err = f.WriteAt(two, 0)
		if synced {
			err = errors.Join(err, unix.Fdatasync(int(f.Fd())))
		}
		err = errors.Join(err, m.Cut(CutAtOnce), f.Close(), m.Reboot())
		if err != nil {
			t.Error(err)
			return
		}
		want := one
		if synced {
			want = two
		}
		if got, err := os.ReadFile(name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("synced %t: after the cut there are %d bytes, the first is %.1x, %v", synced, len(got), got, err)
		}
	}
}

// A tmpfs is full at its size, and a file system can be made read-only.
func TestMountTmpfs(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	m := NewMount(t, "", Tmpfs(1<<20))
	name := filepath.Join(m.Dir, "file")
	if err := os.WriteFile(name, make([]byte, 2<<20), 0o644); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("2 MiB to a tmpfs of 1 MiB: %v", err)
	}
	kit.Check(t, m.Remount(unix.MS_RDONLY))
	if err := os.WriteFile(name, nil, 0o644); !errors.Is(err, unix.EROFS) {
		t.Errorf("writing to what is read-only: %v", err)
	}
}

// fastDir returns the directory for images. It is in memory if there is room, because a loop device's backing file need
// not be durable.
func fastDir() string {
	if free := new(unix.Statfs_t); unix.Statfs("/dev/shm", free) == nil && free.Bavail*uint64(free.Bsize) > 512<<20 {
		return "/dev/shm"
	}
	return ""
}
