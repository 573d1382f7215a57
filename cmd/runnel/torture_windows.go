package main

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// startTree starts a command in a job object of its own, and returns the function that kills that job. It must be called only once.
// Windows also kills the job if this process ends.
func startTree(cmd *exec.Cmd) (kill func(), _ error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, fmt.Errorf("create a job object: %w", err)
	}
	kill = func() { _ = windows.CloseHandle(job) } // the handle is valid
	var limits windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	limits.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
	_, err = windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(&limits)), uint32(unsafe.Sizeof(limits)))
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		kill()
		return nil, err
	}

	var assignErr error
	err = cmd.Process.WithHandle(func(process uintptr) { assignErr = windows.AssignProcessToJobObject(job, windows.Handle(process)) })
	if err := errors.Join(err, assignErr); err != nil {
		kill()
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()
		return nil, fmt.Errorf("put the process into a job object: %w", err)
	}
	return kill, nil
}

// hasStopSignal is false, since Windows has no signal that services treat as they do SIGTERM. Most die at a Ctrl-Break without a shutdown.
const hasStopSignal = false

func signalTree(*exec.Cmd) {}

// shellCommand returns the command for a line of the shell, with dir in place of {dir}.
func shellCommand(line, dir string) *exec.Cmd {
	cmd := exec.Command("cmd")
	// cmd does not follow the usual rules for quotes, so it gets its line as it is.
	cmd.SysProcAttr = &syscall.SysProcAttr{CmdLine: `cmd /S /C "` + strings.ReplaceAll(line, "{dir}", `"`+dir+`"`) + `"`}
	return cmd
}
