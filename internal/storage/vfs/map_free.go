//go:build (!invariants && !sabotage) || windows

package vfs

func freeMapping(m *mapping) error { return m.data.Unmap() }
