package realminio

import (
	"os/exec"
	"syscall"
)

// dieWithParent keeps the server from outliving a test that panics or is killed.
func dieWithParent(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
