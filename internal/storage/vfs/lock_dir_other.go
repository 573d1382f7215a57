//go:build !linux

package vfs

import "os"

// Only Linux has locks of an open file beside those of flock, so no directory is locked here.

func openLockedDir(string) *os.File { return nil }
func shareDir(*os.File) bool        { return true }
func isDirShared(*os.File) bool     { return false }
func unshareDir(*os.File)           {}
