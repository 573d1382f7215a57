package vfs

import (
	"path"
	"path/filepath"
	"strings"
)

// split gives the elements of a name for the file systems that keep their own tree. There is one root, and every name,
// with a leading slash or without, is looked up from it.
func split(name string) []string {
	if name = cleanName(name); name == "" {
		return nil
	}
	return strings.Split(name, "/")
}

// cleanName returns the elements of a name joined by slashes.
func cleanName(name string) string {
	if name = filepath.ToSlash(name); !path.IsAbs(name) {
		name = "/" + name
	}
	return path.Clean(name)[1:]
}
