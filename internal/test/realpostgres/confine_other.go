//go:build !linux

package realpostgres

import "os/exec"

func confine(*exec.Cmd) {}
