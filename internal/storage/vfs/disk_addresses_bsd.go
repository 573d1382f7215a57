//go:build darwin || dragonfly || freebsd || netbsd

package vfs

import (
	"math"

	"golang.org/x/sys/unix"
)

// addressBudget returns how many bytes one engine may map. Under RLIMIT_AS it returns 0, because on these systems it is not known
// how much of the limit the host program has left.
func addressBudget() int64 {
	var r unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_AS, &r) == nil && r.Cur < math.MaxInt64 {
		return 0
	}
	return math.MaxInt64
}
