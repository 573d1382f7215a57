//go:build unix

package main

import (
	"os/exec"
	"strings"
	"syscall"

	"github.com/runnelmq/runnel/internal/torture"
)

// startTree starts a command in a session and a process group of its own, and returns the function that kills them.
func startTree(cmd *exec.Cmd) (kill func(), _ error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	dieWithParent(cmd.SysProcAttr)
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the group may be gone
		killSession(cmd.Process.Pid)
	}, nil
}

// hasStopSignal says that signalTree works.
const hasStopSignal = true

// signalTree tells the process group of a command from startTree to stop.
func signalTree(cmd *exec.Cmd) {
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) // the group may be gone
}

// shellCommand returns the command for a line of the shell, with dir in place of {dir}.
func shellCommand(line, dir string) *exec.Cmd {
	return exec.Command("/bin/sh", "-c", strings.ReplaceAll(line, "{dir}", torture.ShellWord(dir)))
}
