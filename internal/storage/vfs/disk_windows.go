package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/windows"
)

const (
	maxMapSize = int64(^uint(0) >> 1)
	shareAll   = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
)

// fileSystemOf allows nothing: a mapped file on Windows can be neither truncated nor renamed nor removed, so nothing is mapped.
func fileSystemOf(*os.File) fileSystem { return fileSystem{} }

// fileID returns 0. Windows has to open a file to identify it, so generation does that.
func fileID(fs.FileInfo) uint64 { return 0 }

// openFileWithMode opens a file as os.OpenFile does, but lets it be renamed and removed while it is open, as on other systems.
func openFileWithMode(name string, flag int, _ fs.FileMode) (*os.File, error) {
	path, err := windows.UTF16PtrFromString(name)
	if err != nil {
		return nil, pathError("open", name, err)
	}
	access, mode := uint32(windows.GENERIC_READ), uint32(windows.OPEN_EXISTING)
	if flag&os.O_RDWR != 0 {
		access |= windows.GENERIC_WRITE
	}
	switch {
	case flag&os.O_EXCL != 0:
		mode = windows.CREATE_NEW
	case flag&os.O_CREATE != 0:
		mode = windows.OPEN_ALWAYS
	}
	h, err := windows.CreateFile(path, access, shareAll, nil, mode, windows.FILE_ATTRIBUTE_NORMAL, 0)
	if err != nil {
		return nil, pathError("open", name, err)
	}
	return os.NewFile(uintptr(h), name), nil
}

// allocate only sets the size: NTFS then allocates the clusters of a file that is not sparse.
func allocate(f *os.File, _, to int64) error {
	st, err := f.Stat()
	if err != nil || to <= st.Size() {
		return err
	}
	return f.Truncate(to)
}

// maxOpen returns a fixed limit that is more than enough. Windows has no limit other than memory.
func maxOpen() int { return 1 << 14 }

func manyFilesOpen() bool { return false }

func isNoSpace(err error) bool {
	return errors.Is(err, windows.ERROR_DISK_FULL) || errors.Is(err, windows.ERROR_HANDLE_DISK_FULL) ||
		errors.Is(err, windows.ERROR_DISK_QUOTA_EXCEEDED) || errors.Is(err, syscall.ENOSPC)
}

func isTooManyOpen(err error) bool {
	return errors.Is(err, windows.ERROR_TOO_MANY_OPEN_FILES) || errors.Is(err, syscall.EMFILE)
}

func isBusy(err error) bool {
	return errors.Is(err, windows.ERROR_SHARING_VIOLATION) || errors.Is(err, windows.ERROR_ACCESS_DENIED)
}

// syncDir only checks that the directory exists. NTFS journals its names, and a directory cannot be flushed.
func syncDir(name string) error {
	_, err := os.Stat(name)
	return err
}

// entryInfo gets the information from the file itself, since NTFS lets the size and time in a directory entry lag behind.
func entryInfo(dir string, e fs.DirEntry) (fs.FileInfo, error) {
	info, err := os.Lstat(filepath.Join(dir, e.Name()))
	if errors.Is(err, fs.ErrPermission) {
		return e.Info() // it is removed once it is closed
	}
	return info, err
}

func ownerOf(fs.FileInfo) uint32 { return 0 }
func groupOf(fs.FileInfo) uint32 { return 0 }

// dropPages is never called, since nothing is mapped.
func dropPages([]byte) error { return nil }
