package vfs

import (
	"path"
	"path/filepath"
	"runtime"
	"strings"
)

// NameOf turns a path of the operating system into a name for a disk, on which package path can work.
func NameOf(systemPath string) string {
	if runtime.GOOS == "windows" {
		return windowsName(systemPath)
	}
	return systemPath
}

// windowsName uses slashes, except in the volume of a path such as \\server\share\dir. Package path would take its two
// leading slashes for one, and its server for a directory.
func windowsName(systemPath string) string {
	name := strings.ReplaceAll(systemPath, `\`, "/")
	rest, ok := strings.CutPrefix(name, "//")
	if !ok {
		return name
	}
	// Windows accepts no slash after the prefix \\?\, so another form of the same path is needed.
	if strings.HasPrefix(rest, "?/") || strings.HasPrefix(rest, "./") {
		device := rest[2:]
		first, after, _ := strings.Cut(device, "/")
		switch {
		case len(first) == 2 && first[1] == ':':
			return device
		case strings.EqualFold(first, "UNC"):
			rest = after
		default:
			rest = "./" + device
		}
	}
	return `\\` + strings.Replace(rest, "/", `\`, 1)
}

// split returns the elements of a name, for the file systems that keep their own tree. There is one root, and every name is
// looked up from it, with or without a leading slash.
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
