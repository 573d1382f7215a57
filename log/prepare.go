package log

import (
	"encoding/base64"
	"errors"
	"io/fs"
	"path"
	"strings"
)

// This file has the steps before the first append since Open: the directory, partition.metadata and the dirty mark.
//
// With Options.DefersNames, partition.metadata and the name of the first segment are not synced at once. Nothing depends on them until a
// record is durable, so they wait for the log's first sync; see syncNames.

// Prepare does ahead of time what makes the first append since Open slow, so that a caller can prepare many logs at once. Its errors are
// those of Append.
func (l *Log) Prepare() error {
	defer l.turns().writers.take()()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.writable(); err != nil {
		return err
	}
	if err := l.markDirty(); err != nil {
		return err
	}
	if l.segments.Load().active != nil {
		return nil
	}
	_, err := l.roll(nil, 0)
	return err
}

// Prepared reports whether Prepare or an append has marked the log dirty.
func (l *Log) Prepared() bool { return l.marked.Load() }

// markDirty creates the directory and sets the dirty mark, unless it has done so since Open. mu is held.
func (l *Log) markDirty() error {
	if l.marked.Load() {
		return nil
	}
	if err := l.beginDir(); err != nil { // first: the dirty mark comes with the directory's cache id
		return l.storageError(err)
	}
	if err := l.o.Checkpoints.MarkDirty(l.o.Epoch, l.end.Load()); err != nil {
		return err
	}
	l.protectJournal()
	l.marked.Store(true)
	return nil
}

// beginDir makes sure that the directory exists, durably. If it has to create it, it may leave the contents to syncNames.
func (l *Log) beginDir() error {
	if l.unsyncedNames.Load() {
		return nil // an earlier attempt or the last run got this far
	}
	if !l.o.DefersNames {
		return l.makeDir()
	}
	err := l.o.FS.Mkdir(l.o.Dir)
	if errors.Is(err, fs.ErrExist) {
		return l.completeDir()
	}
	if err != nil {
		return err
	}
	if err := l.writeMetadata(false); err != nil {
		return err
	}
	if err := l.o.FS.SyncDir(path.Dir(l.o.Dir)); err != nil {
		return err
	}
	l.unsyncedNames.Store(true)
	return nil
}

// makeDir durably creates the directory and partition.metadata, or what is missing of them.
func (l *Log) makeDir() error {
	if err := l.o.FS.Mkdir(l.o.Dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return l.completeDir()
}

// completeDir makes an existing directory durable, with partition.metadata and the names of its files.
func (l *Log) completeDir() error {
	complete, err := l.hasDurableMetadata()
	if err == nil && !complete {
		err = l.writeMetadata(true)
	}
	if err != nil {
		return err
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	l.unsyncedNames.Store(false)
	return l.o.FS.SyncDir(path.Dir(l.o.Dir))
}

// syncNames makes partition.metadata and the name of the first segment durable, if they may not be. It must succeed before any record
// counts as durable. The caller holds flush.running.
func (l *Log) syncNames() error {
	if !l.unsyncedNames.Load() {
		return nil
	}
	defer l.turns().namers.take()()
	// The file is written again, since an earlier sync may have failed, and another one would then prove nothing.
	err := l.writeMetadata(true)
	if err == nil {
		err = l.o.FS.SyncDir(l.o.Dir)
	}
	if err != nil {
		return l.storageError(err)
	}
	l.unsyncedNames.Store(false)
	return nil
}

// writeMetadata writes partition.metadata. It overwrites in place, so that a crash cannot harm a file that is right already.
func (l *Log) writeMetadata(sync bool) (err error) {
	fsys := l.o.FS
	name, text := path.Join(l.o.Dir, fileMetadata), metadataText(l.o.TopicID)
	f, err := fsys.Create(name, 0)
	if errors.Is(err, fs.ErrExist) {
		if err = Unshare(fsys, name, int64(len(text))); err == nil {
			f, err = fsys.Open(name, 0)
		}
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := f.WriteAt([]byte(text), 0); err != nil {
		return err
	}
	if size := int64(len(text)); f.Size() > size {
		if err := f.Truncate(size); err != nil {
			return err
		}
	}
	if sync {
		return f.Sync()
	}
	return nil
}

// hasDurableMetadata reports whether partition.metadata is right and has been synced. Before the first segment, its sync may have
// failed or never happened.
func (l *Log) hasDurableMetadata() (bool, error) {
	if l.unsyncedNames.Load() {
		return false, nil
	}
	have, err := readFile(l.o.FS, path.Join(l.o.Dir, fileMetadata))
	if err != nil {
		return false, err
	}
	used, err := HasFiles(l.o.FS, l.o.Dir)
	return used && string(have) == metadataText(l.o.TopicID), err
}

const (
	metadataPrefix = "version: 0\ntopic_id: "
	metadataID     = 22 // characters: 16 bytes in base64
)

func metadataText(id string) string { return metadataPrefix + id + "\n" }

// parseMetadata returns the topic id from the text of partition.metadata, if that is valid.
func parseMetadata(text string) (id string, ok bool) {
	rest, ok := strings.CutPrefix(text, metadataPrefix)
	if !ok || len(rest) < metadataID {
		return "", false
	}
	id = rest[:metadataID]
	raw, err := base64.RawURLEncoding.DecodeString(id)
	return id, err == nil && len(raw) == 16 // decoding skips line feeds
}
