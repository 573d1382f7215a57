//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package vfs

import (
	"os"
	"syscall"
)

func linkCount(name string) (uint64, error) {
	st, err := os.Stat(name)
	if err != nil || st.IsDir() {
		return 0, err
	}
	return uint64(st.Sys().(*syscall.Stat_t).Nlink), nil
}
