package crash

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// ErrNoMount means that root, a loop device, mkfs or the file system is unavailable. Tests skip on it.
var ErrNoMount = errors.New("file systems cannot be mounted here")

// A FileSystem describes how to create and mount a file system.
type FileSystem struct {
	Name    string   // for reports
	Type    string   // ext4, xfs, btrfs or tmpfs
	Bytes   int64    // size of the sparse image; XFS needs at least 300 MiB
	Make    []string // options of mkfs
	Options string   // as for mount -o
	// Repair makes Mount run e2fsck -fy first, since there is no journal to replay. A cut of such a file system loses
	// data but no metadata: that is in the device's buffers, which unmounting writes. Without them the rest would be
	// unusable, because a synced directory may name inodes that were never written or have been reused.
	Repair bool
}

// FileSystems are the tested file systems: four configurations of ext4, and XFS.
func FileSystems() []FileSystem {
	const size = 64 << 20
	return []FileSystem{
		{Name: "ext4 ordered", Type: "ext4", Bytes: size, Options: "data=ordered"},
		{Name: "ext4 writeback", Type: "ext4", Bytes: size, Options: "data=writeback"},
		{Name: "ext4 commit=1", Type: "ext4", Bytes: size, Options: "commit=1"},
		{Name: "ext4 without journal", Type: "ext4", Bytes: size, Make: []string{"-O", "^has_journal"}, Repair: true},
		{Name: "xfs", Type: "xfs", Bytes: 300 << 20},
	}
}

// Tmpfs returns an in-memory file system of the given size in bytes.
func Tmpfs(bytes int64) FileSystem { return FileSystem{Name: "tmpfs", Type: "tmpfs", Bytes: bytes} }

// A Mount is a private file system, on a loop device or in memory. Not for concurrent use.
type Mount struct {
	Dir    string // mount point
	Image  string // backing file; "" for a tmpfs
	Device string // the loop device; "" for a tmpfs

	fs      FileSystem
	home    string // holds Dir and Image
	mounted bool
}

// NewMount creates and mounts a file system with its image in dir; "" is the temporary directory. It skips the test
// without -long, or if mounting is impossible. The file system is removed when the test ends, so its files must be
// closed by then.
func NewMount(t testing.TB, dir string, fs FileSystem) *Mount {
	t.Helper()
	kit.LongOnly(t, "mounts file systems")
	m, err := OpenMount(dir, fs)
	if errors.Is(err, ErrNoMount) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// OpenMount is like NewMount, but the caller must call Close. Its errors match ErrNoMount if the machine is the reason.
func OpenMount(dir string, fs FileSystem) (_ *Mount, err error) {
	if os.Geteuid() != 0 {
		return nil, fmt.Errorf("%w: not root", ErrNoMount)
	}
	home, err := os.MkdirTemp(dir, "runnel-mount-")
	if err != nil {
		return nil, err
	}
	m := &Mount{Dir: filepath.Join(home, "mnt"), fs: fs, home: home}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.Close())
		}
	}()
	if err := os.Mkdir(m.Dir, 0o755); err != nil {
		return nil, err
	}
	if fs.Type == "tmpfs" {
		return m, m.Mount()
	}
	m.Image = filepath.Join(home, "image")
	f, err := os.Create(m.Image)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(f.Truncate(fs.Bytes), f.Close()); err != nil {
		return nil, err
	}
	device, err := run("losetup", "--find", "--show", m.Image)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoMount, err)
	}
	m.Device = strings.TrimSpace(device)
	if err := m.Format(); err != nil {
		return nil, err
	}
	return m, m.Mount()
}

// Format recreates the file system. It must not be mounted or be a tmpfs.
func (m *Mount) Format() error {
	force := map[string]string{"ext4": "-F", "xfs": "-f", "btrfs": "-f"}[m.fs.Type]
	_, err := run("mkfs."+m.fs.Type, append([]string{"-q", force}, append(m.fs.Make, m.Device)...)...)
	if err == nil {
		_, err = run("fallocate", "--dig-holes", m.Image) // frees the zeros of XFS's log
	}
	return err
}

// Mount mounts the file system, which replays its journal. One without a journal is repaired first.
func (m *Mount) Mount() error {
	if m.fs.Repair {
		if err := m.repair(); err != nil {
			return err
		}
	}
	source, options := m.Device, m.fs.Options
	if m.fs.Type == "tmpfs" {
		source, options = "tmpfs", fmt.Sprintf("size=%d", m.fs.Bytes)
	}
	if err := unix.Mount(source, m.Dir, m.fs.Type, 0, options); err != nil {
		err = fmt.Errorf("mount %s: %w", m.fs.Name, err)
		if errors.Is(err, unix.EPERM) || errors.Is(err, unix.ENODEV) {
			err = fmt.Errorf("%w: %w", ErrNoMount, err)
		}
		return err
	}
	m.mounted = true
	return nil
}

// Remount changes the mount flags, such as unix.MS_RDONLY.
func (m *Mount) Remount(flags uintptr) error {
	if err := unix.Mount("", m.Dir, "", unix.MS_REMOUNT|flags, ""); err != nil {
		return fmt.Errorf("remount %s: %w", m.fs.Name, err)
	}
	return nil
}

// unmountWait is how long Unmount waits for files that are still being closed.
const unmountWait = 10 * time.Second

// Unmount unmounts the file system if it is mounted. A tmpfs loses its contents.
func (m *Mount) Unmount() error {
	if !m.mounted {
		return nil
	}
	for begin := time.Now(); ; time.Sleep(time.Millisecond) {
		err := unix.Unmount(m.Dir, 0)
		if err == nil {
			m.mounted = false
			return m.unmountCopies()
		}
		if !errors.Is(err, unix.EBUSY) || time.Since(begin) > unmountWait {
			return fmt.Errorf("unmount %s: %w", m.fs.Name, err)
		}
	}
}

// unmountCopies ends the copies of the mount in namespaces that other processes have made meanwhile. One of them would keep
// the file system alive, and the next Mount would get it back as it is: with its page cache, and shut down after a cut.
// Linux unmounts a directory in all namespaces when it is removed.
func (m *Mount) unmountCopies() error { return errors.Join(os.Remove(m.Dir), os.Mkdir(m.Dir, 0o755)) }

// Close removes the file system and its image. If it is in use, Close returns an error and unmounts it lazily.
func (m *Mount) Close() error {
	var errs []error
	if err := m.Unmount(); err != nil {
		errs = append(errs, err, unix.Unmount(m.Dir, unix.MNT_DETACH))
		m.mounted = false
	}
	if m.Device != "" {
		_, err := run("losetup", "--detach", m.Device)
		errs = append(errs, err)
		m.Device = ""
	}
	return errors.Join(append(errs, os.RemoveAll(m.home))...)
}

// repair runs e2fsck on an ext4 without a journal.
func (m *Mount) repair() error {
	_, err := run("e2fsck", "-fy", m.Device)
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) && exit.ExitCode() == 1 {
		return nil // errors were found and corrected
	}
	return err
}

// run runs a system command and returns its output.
func run(tool string, args ...string) (string, error) {
	name, err := exec.LookPath(tool)
	for _, dir := range []string{"/usr/sbin", "/sbin"} { // often not in the path
		if err != nil {
			name, err = exec.LookPath(filepath.Join(dir, tool))
		}
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrNoMount, err)
	}
	var out, complaint bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Stdout, cmd.Stderr = &out, &complaint
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w: %s%s", tool, strings.Join(args, " "), err, out.Bytes(), complaint.Bytes())
	}
	return out.String(), nil
}

// Reboot mounts the file system again after Cut. Its files must be closed. A snapshot of the image after the cut is
// kept until the next Reboot.
func (m *Mount) Reboot() error {
	_, err := run("cp", m.Image, m.snapshotName())
	return errors.Join(err, m.Unmount(), m.Mount())
}

func (m *Mount) snapshotName() string { return filepath.Join(m.home, "snapshot") }

// saveSnapshot copies the last snapshot to a file in dir; "" is the temporary directory.
func (m *Mount) saveSnapshot(dir string) (name string, err error) {
	f, err := os.CreateTemp(dir, "runnel-powercut-*.image")
	if err != nil {
		return "", err
	}
	_, err = run("cp", m.snapshotName(), f.Name())
	return f.Name(), errors.Join(err, f.Close())
}
