package log

import (
	"fmt"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// HasFiles reports whether dir holds files of a log other than partition.metadata.
func HasFiles(fsys vfs.FS, dir string) (bool, error) {
	infos, err := fsys.List(dir)
	return slices.ContainsFunc(infos, func(i vfs.Info) bool {
		return !i.Dir && isOwnName(i.Name) && i.Name != fileMetadata
	}), err
}

// Remove removes the files of a log of topicID from dir, where no Log may be open. partition.metadata goes last, once
// the removal of the others is durable, so an interrupted call can be repeated. dir stays, and so do entries that this
// package does not write; left has their names.
//
// Errors: ErrStray if dir does not carry this topic's id, and nothing is removed then; fs.ErrNotExist if dir is
// missing; else the first error of the file system. Files that can be removed are gone all the same.
func Remove(fsys vfs.FS, dir, topicID string) (left []string, err error) {
	infos, err := fsys.List(dir)
	if err != nil {
		return nil, err
	}
	have, err := readFile(fsys, path.Join(dir, fileMetadata))
	if err != nil {
		return nil, err
	}
	var files []string
	for _, i := range infos {
		switch {
		case i.Dir || !isOwnName(i.Name):
			left = append(left, i.Name)
		case i.Name != fileMetadata:
			files = append(files, i.Name)
		}
	}
	// A power cut can leave the metadata torn before there is another file, or blank beside a first segment that was never synced.
	isBlank := have != nil && allZero(have)
	isNew := len(files) == 0 || (isBlank && slices.Equal(files, []string{fileName("", 0, suffixLog)}))
	if id, ok := parseMetadata(string(have)); (ok && id != topicID) || (!ok && !isNew) {
		return left, fmt.Errorf("%s: %w", dir, ErrStray)
	}
	for _, name := range files {
		rerr := removeFile(fsys, path.Join(dir, name))
		if err == nil {
			err = rerr
		}
	}
	if err != nil || have == nil {
		return left, err
	}
	if err := fsys.SyncDir(dir); err != nil {
		return left, err
	}
	return left, removeFile(fsys, path.Join(dir, fileMetadata))
}
