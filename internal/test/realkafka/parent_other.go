//go:build !linux

package realkafka

import "os/exec"

func dieWithParent(*exec.Cmd) {}
