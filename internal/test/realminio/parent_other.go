//go:build !linux

package realminio

import "os/exec"

func dieWithParent(*exec.Cmd) {}
