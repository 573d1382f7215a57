//go:build dragonfly || freebsd || netbsd || openbsd

package vfs

import (
	"errors"
	"os"
	"runtime"
)

// fileSystemOf allows mappings, except on OpenBSD, where they are separate from the page cache.
func fileSystemOf(*os.File) fileSystem { return fileSystem{mayMap: is64 && runtime.GOOS != "openbsd"} }

func allocate(*os.File, int64, int64) error { return errors.ErrUnsupported }
