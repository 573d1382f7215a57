package slowdisk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Disk is a mounted slow disk.
type Disk struct {
	Dir string // the root of its file system

	device device
	undo   []func() error // the steps of Close, last first
}

// Mount creates a disk of size bytes. Its image is a sparse file under dir, which should be in memory. The caller must call Close.
func Mount(dir string, size int64) (*Disk, error) {
	home, err := os.MkdirTemp(dir, "runnel-slowdisk-")
	if err != nil {
		return nil, err
	}
	d := &Disk{Dir: filepath.Join(home, "mount"), undo: []func() error{func() error { return os.RemoveAll(home) }}}
	d.device.size, d.device.mu.creditedAt = size, time.Now()
	d.device.resume()
	served := filepath.Join(home, "fuse")
	if err = d.format(filepath.Join(home, "image")); err == nil {
		err = d.serve(served)
	}
	if err == nil {
		err = d.attach(filepath.Join(served, deviceName))
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

const deviceName = "device"

func (d *Disk) format(image string) (err error) {
	if d.device.image, err = os.Create(image); err != nil {
		return err
	}
	d.undo = append(d.undo, d.device.image.Close)
	if err := d.device.image.Truncate(d.device.size); err != nil {
		return err
	}
	// Lazy initialization would use the disk later. A small disk would get smaller blocks by default.
	_, err = run("mkfs.ext4", "-q", "-b", "4096", "-O", "has_journal", "-E", "lazy_itable_init=0", image)
	return err
}

// serve shows the device as a file in dir.
func (d *Disk) serve(dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	var root fs.Inode
	var o fs.Options
	o.DirectMountStrict = true
	o.MaxWrite, o.MaxBackground = largestRequest, 64
	o.ExtraCapabilities = fuse.CAP_ASYNC_DIO // several requests at a time
	o.OnAdd = func(ctx context.Context) {
		root.AddChild(deviceName, root.NewPersistentInode(ctx, &d.device, fs.StableAttr{}), true)
	}
	server, err := fs.Mount(dir, &root, &o)
	if err != nil {
		return fmt.Errorf("mount FUSE: %w", err)
	}
	d.undo = append(d.undo, func() error {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil { // the loop device lets go of the file a little later
			return err
		}
		err := os.Remove(dir) // this unmounts it in other namespaces too
		server.Wait()
		return err
	})
	return nil
}

// attach mounts the file system in the file.
func (d *Disk) attach(file string) error {
	loop, err := run("losetup", "--find", "--show", "--direct-io=on", file)
	if err != nil {
		return err
	}
	d.undo = append(d.undo, func() error {
		_, err := run("losetup", "--detach", loop)
		return err
	})
	for name, value := range map[string]int{"max_sectors_kb": largestRequest >> 10, "nr_requests": 32, "read_ahead_kb": 128} {
		if err := os.WriteFile(filepath.Join("/sys/block", filepath.Base(loop), "queue", name), fmt.Append(nil, value), 0); err != nil {
			return err
		}
	}
	if err := errors.Join(os.Mkdir(d.Dir, 0o755), unix.Mount(loop, d.Dir, "ext4", 0, "")); err != nil {
		return err
	}
	d.undo = append(d.undo, func() error { return errors.Join(unix.Unmount(d.Dir, unix.MNT_DETACH), os.Remove(d.Dir)) })
	return nil
}

// HangAfter lets the disk read and write so many more bytes. It then answers no request until Resume, and closes hung.
func (d *Disk) HangAfter(bytes int64) (hung <-chan struct{}) { return d.device.hangAfter(bytes) }

// Resume ends a hang, or cancels one that has not begun.
func (d *Disk) Resume() { d.device.resume() }

// Close removes the disk. It waits until no process uses it.
func (d *Disk) Close() (err error) {
	d.Resume()
	for _, undo := range slices.Backward(d.undo) {
		err = errors.Join(err, undo())
	}
	return err
}

// run returns the output of a command.
func run(name string, args ...string) (string, error) {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return string(bytes.TrimSpace(out)), nil
}
