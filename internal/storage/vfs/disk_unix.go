//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package vfs

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	is64       = ^uint(0)>>63 == 1
	maxMapSize = int64(^uint(0) >> 1)
)

// openFileWithMode is os.OpenFile without its five system calls that offer the file to the network poller, which takes no regular file.
func openFileWithMode(name string, flag int, mode fs.FileMode) (*os.File, error) {
	for {
		fd, err := unix.Open(name, flag|unix.O_CLOEXEC, uint32(mode))
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		}
		if err != unix.EINTR {
			return nil, pathError("open", name, err)
		}
	}
}

// fileID is the number of the inode.
func fileID(st fs.FileInfo) uint64 {
	if s, ok := st.Sys().(*syscall.Stat_t); ok {
		return uint64(s.Ino)
	}
	return 0
}

// maxOpen is the soft limit, which Go has raised to the hard one when the process began.
func maxOpen() int {
	var r unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &r); err != nil {
		return 0
	}
	return openLimit(r)
}

// manyFilesOpen reports whether the first three quarters of the process's descriptors are taken. A new file gets the
// lowest one that is free.
func manyFilesOpen() bool {
	fd, err := unix.Open(os.DevNull, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return isTooManyOpen(err)
	}
	_ = unix.Close(fd)
	return fd >= maxOpen()*3/4
}

func openLimit(r unix.Rlimit) int { return int(min(uint64(r.Cur), maxOpenCap)) }

func isNoSpace(err error) bool {
	return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EFBIG)
}

func isTooManyOpen(err error) bool { return errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) }

func isBusy(error) bool { return false }

func syncDir(name string) error {
	d, err := openFile(name, os.O_RDONLY)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

func entryInfo(_ string, e fs.DirEntry) (fs.FileInfo, error) { return e.Info() }

func ownerOf(st fs.FileInfo) uint32 { return st.Sys().(*syscall.Stat_t).Uid }
func groupOf(st fs.FileInfo) uint32 { return st.Sys().(*syscall.Stat_t).Gid }
