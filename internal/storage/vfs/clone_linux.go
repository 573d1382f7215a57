package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

func cloneFile(dst, src *os.File) bool {
	return unix.IoctlFileClone(int(dst.Fd()), int(src.Fd())) == nil
}
