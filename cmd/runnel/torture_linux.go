package main

import "syscall"

// dieWithParent makes the kernel kill a process if this one is killed.
func dieWithParent(attributes *syscall.SysProcAttr) { attributes.Pdeathsig = syscall.SIGKILL }
