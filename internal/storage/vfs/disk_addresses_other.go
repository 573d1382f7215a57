//go:build openbsd || windows

package vfs

// addressBudget is 0 because nothing is mapped on these systems.
func addressBudget() int64 { return 0 }
