//go:build unix

package ops

import (
	"io/fs"
	"syscall"
)

// owner returns the user id of a file's owner.
func owner(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }
