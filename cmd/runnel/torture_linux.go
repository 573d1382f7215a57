package main

import (
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// dieWithParent makes the kernel kill a process if this one is killed.
func dieWithParent(attributes *syscall.SysProcAttr) { attributes.Pdeathsig = syscall.SIGKILL }

// killSession kills the processes of a session. That includes those with a process group of their own, as the command timeout makes one.
func killSession(session int) {
	killed := map[int]bool{}
	for before := -1; len(killed) > before; { // a process may fork just before it is killed
		before = len(killed)
		entries, _ := os.ReadDir("/proc") // without it, the process group has to do
		for _, entry := range entries {
			pid, err := strconv.Atoi(entry.Name())
			if err != nil {
				continue
			}
			if sid, err := unix.Getsid(pid); err == nil && sid == session {
				killed[pid] = true
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
			}
		}
	}
}
