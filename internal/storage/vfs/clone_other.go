//go:build !linux

package vfs

import "os"

func cloneFile(_, _ *os.File) bool { return false }
