package meta

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Pebble treats most invalid bytes in its newest write-ahead log, and all in its manifest, as a torn end. It then silently drops
// the rest of the file, and removes the evidence. So the store checks both files before pebble opens them. A file that cannot be
// read is left to pebble, which reports it.

// checkTornEnds returns a *kafka.CorruptError if pebble would take damage for a torn end.
func (s *Store) checkTornEnds() error {
	damage := cmp.Or(s.checkManifest(), s.checkNewestLog())
	if damage == nil {
		return nil
	}
	damage.File = path.Join(s.o.Origin, damage.File)
	return fmt.Errorf("%w; runnel repair saves the other writes", damage)
}

func unreadableWrite(file string, pos int) *kafka.CorruptError {
	return &kafka.CorruptError{
		From: -1, To: -1, File: file, Pos: int64(pos),
		Reason: errors.New("a write in the middle of the file is unreadable"),
	}
}

// checkManifest reports damage if a valid record comes after invalid bytes. Pebble syncs each record before it writes the next,
// so a crash cannot cause that.
func (s *Store) checkManifest() *kafka.CorruptError {
	name, err := atomicfs.ReadMarker(s.o.FS.Pebble(), s.o.Dir, "manifest")
	if err != nil || name == "" {
		return nil
	}
	f, err := s.o.FS.OpenRead(path.Join(s.o.Dir, name))
	if err != nil {
		return nil
	}
	defer f.Close()

	block := make([]byte, min(walBlock, f.Size()))
	due := 0
	for start := 0; int64(start) < f.Size(); start += walBlock {
		n, err := f.ReadAt(block, int64(start))
		if err != nil && err != io.EOF {
			return nil
		}
		for c := range validChunks(block[:n], manifestNumber) {
			if start+c.pos == due {
				due = start + c.next()
			} else if c.first {
				return unreadableWrite(name, due)
			}
		}
	}
	return nil
}

// checkNewestLog looks for damage in the last write-ahead log. Pebble itself expects the earlier ones to be whole.
func (s *Store) checkNewestLog() *kafka.CorruptError {
	name, number, data := s.readNewestLog()
	_, damaged := parseWAL(data, number, true)
	if damaged >= 0 && !s.cacheIntact() {
		_, damaged = parseWAL(data, number, false)
	}
	if damaged < 0 {
		return nil
	}
	return unreadableWrite(name, damaged)
}

// settleNewestLog makes the last write-ahead log durable as it reads now. Pebble is about to copy it into a table. If a
// power cut then left that table with writes that the log lacks, it would look as if the manifest had lost them.
func (s *Store) settleNewestLog() {
	name, number, data := s.readNewestLog()
	chunks, _ := parseWAL(data, number, false)
	if len(chunks) == 0 {
		return // as after Close
	}
	f, err := s.o.FS.Open(path.Join(s.o.Dir, name), 0)
	if err != nil {
		return
	}
	// After a failed sync, only another write gets the cached bytes to the disk. Nothing that was acknowledged depends on
	// these calls, so their errors are ignored.
	_, _ = f.WriteAt(data[:chunks[len(chunks)-1].end], 0)
	_ = f.Sync()
	_ = f.Close()
}

// readNewestLog returns the last write-ahead log. data is nil if the log cannot be read.
func (s *Store) readNewestLog() (name string, number uint32, data []byte) {
	names, _ := s.o.FS.Pebble().List(s.o.Dir)
	if name, number = newestLog(names); name != "" {
		data, _ = s.readFile(name)
	}
	return name, number, data
}

// cacheIntact reports whether the store's files are known to have all that its last engine wrote. It needs the stored cache id,
// so it opens the database read-only, which changes no file. The database must be closed.
func (s *Store) cacheIntact() (intact bool) {
	if s.o.CacheID == "" || s.open(openReadOnly) != nil {
		return false
	}
	defer s.closeDB()
	_, _ = getFrom(s.current.db, keyCacheID, func(v []byte) error { // without the key, nothing is known
		intact = string(v) == s.o.CacheID
		return nil
	})
	return intact
}

// newestLog returns the write-ahead log with the highest number among these names, or "".
func newestLog(names []string) (name string, number uint32) {
	var highest int64
	for _, candidate := range names {
		if n, isLog := fileNumber(candidate, ".log"); isLog && n > highest {
			name, highest = candidate, n
		}
	}
	return name, uint32(highest)
}

// fileNumber returns the number in the name of one of pebble's files. ok is false unless the name has this extension.
func fileNumber(name, extension string) (number int64, ok bool) {
	stem, found := strings.CutSuffix(name, extension)
	number, err := strconv.ParseInt(stem, 10, 64)
	return number, found && err == nil
}
