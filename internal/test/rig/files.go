package rig

import (
	"bytes"
	"io"
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// FilesWith returns the files below dir that contain the text.
func FilesWith(t testing.TB, fsys vfs.FS, dir, text string) (names []string) {
	for _, info := range kit.Must(fsys.List(dir))(t) {
		name := path.Join(dir, info.Name)
		if info.Dir {
			names = append(names, FilesWith(t, fsys, name, text)...)
		} else if bytes.Contains(BytesOf(t, fsys, name), []byte(text)) {
			names = append(names, name)
		}
	}
	return names
}

// BytesOf returns the contents of a file.
func BytesOf(t testing.TB, fsys vfs.FS, name string) []byte {
	f := kit.Must(fsys.OpenRead(name))(t)
	defer f.Close()
	return kit.Must(io.ReadAll(io.NewSectionReader(f, 0, f.Size())))(t)
}
