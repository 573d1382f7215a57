//go:build dragonfly || freebsd || netbsd || openbsd

package vfs

import (
	"errors"
	"os"
	"runtime"
)

// mayMap reports whether a file may be mapped. Nothing is mapped on OpenBSD, where mappings are separate from the page cache.
func mayMap(*os.File) (read, write bool) { return is64 && runtime.GOOS != "openbsd", false }

func allocate(*os.File, int64, int64) error { return errors.ErrUnsupported }
