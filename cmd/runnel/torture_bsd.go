//go:build unix && !linux

package main

import "syscall"

// dieWithParent does nothing, since these systems have no common way to do that.
func dieWithParent(*syscall.SysProcAttr) {}
