//go:build unix && !linux

package main

import "syscall"

// dieWithParent does nothing, since these systems have no common way to do that.
func dieWithParent(*syscall.SysProcAttr) {}

// killSession does nothing, since these systems have no common way to list processes. Only the process group is killed.
func killSession(int) {}
