//go:build unix

package host

import (
	"syscall"
	"time"
)

// OwnCPU returns the user and system time of this process. It is far more precise than CPU.
func OwnCPU() time.Duration {
	var usage syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &usage) != nil {
		return 0
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
