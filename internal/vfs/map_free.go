//go:build !invariants || windows

package vfs

func freeMapping(m *mapping) error { return m.data.Unmap() }
