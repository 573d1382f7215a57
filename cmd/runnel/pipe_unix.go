//go:build unix

package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// awaitNoReader blocks until the reader of a pipe has gone. It returns false if the system cannot tell.
func awaitNoReader(pipe *os.File) bool {
	fds := []unix.PollFd{{Fd: int32(pipe.Fd())}}
	for {
		if _, err := unix.Poll(fds, -1); err != unix.EINTR {
			return err == nil && fds[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
		}
	}
}
