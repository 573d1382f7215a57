package journal

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/bits"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// bufferSize is how many bytes of a file are in memory at once, unless one sync group is larger.
const bufferSize = 256 << 10

// fileReader reads a file of the journal through a buffer.
type fileReader struct {
	file  vfs.File
	size  int64
	buf   []byte
	start int64 // of buf in the file

	entries []entry // of the last sync group that groupAt has returned
}

func openReader(dir datadir.Dir, index int) (*fileReader, error) {
	file, err := dir.FS.OpenRead(dir.Join(datadir.JournalFiles[index]))
	if err != nil {
		return nil, err
	}
	return &fileReader{file: file, size: min(file.Size(), MaxFileBytes+2*maxSyncGroup)}, nil // no sync group lies further
}

func (r *fileReader) close() { _ = r.file.Close() } // nothing was written

// bytesFrom returns n or more bytes from pos on, or all that are left. They are valid until the next call.
func (r *fileReader) bytesFrom(pos, n int64) ([]byte, error) {
	left := r.size - pos
	if left <= 0 {
		return nil, nil
	}
	if pos < r.start || pos+min(n, left) > r.start+int64(len(r.buf)) {
		size := int(min(max(n, bufferSize), left))
		r.buf = slices.Grow(r.buf[:0], size)[:size]
		r.start = pos
		if err := readFull(r.file, r.buf, pos); err != nil {
			r.buf = nil
			return nil, err
		}
	}
	return r.buf[pos-r.start:], nil
}

// groupAt returns the sync group at pos, or nil if there is no valid one. It is valid until the next call.
func (r *fileReader) groupAt(pos int64) (h header, group []byte, err error) {
	b, err := r.bytesFrom(pos, headerSize)
	if err == nil && len(b) >= headerSize && groupSize(b) <= maxSyncGroup {
		b, err = r.bytesFrom(pos, groupSize(b))
	}
	if h, group = parseSyncGroup(b); group == nil {
		return h, nil, err
	}
	var valid bool
	if r.entries, valid = parseEntries(r.entries[:0], group); !valid {
		return h, nil, nil
	}
	return h, group, nil
}

// find returns the next position at or after pos at which the journal's id occurs, or -1.
func (r *fileReader) find(pos int64, id uint64) (int64, error) {
	var mark [8]byte
	binary.BigEndian.PutUint64(mark[:], id)
	for {
		b, err := r.bytesFrom(pos, headerSize)
		if len(b) < headerSize {
			return -1, err
		}
		if i := bytes.Index(b, mark[:]); i >= 0 {
			return pos + int64(i), nil
		}
		// The next search overlaps this one, since the id may lie across the end of the buffer.
		pos += int64(len(b) - len(mark) + 1)
	}
}

func readFull(file vfs.File, p []byte, pos int64) error {
	n, err := file.ReadAt(p, pos)
	if n == len(p) {
		return nil
	}
	if err == io.EOF {
		return fmt.Errorf("%s has shrunk: %w", file.Name(), io.ErrUnexpectedEOF)
	}
	return err
}

// readSyncGroups calls fn with the entries of each sync group in the first size bytes of a running journal's file.
func readSyncGroups(dir datadir.Dir, index int, size int64, fn func([]entry)) error {
	if size == 0 {
		return nil
	}
	r, err := openReader(dir, index)
	if err != nil {
		return err
	}
	defer r.close()
	for pos := int64(0); pos < size; {
		_, group, err := r.groupAt(pos)
		if err != nil {
			return err
		}
		if group == nil {
			return fmt.Errorf("%w: the journal %s is damaged at byte %d", kafka.ErrCorrupt, r.file.Name(), pos)
		}
		fn(r.entries)
		pos += int64(len(group))
	}
	return nil
}

// fileScan is the newest generation of one file.
type fileScan struct {
	index      int // of the file
	name       string
	allExtents bool // see copies

	missing bool
	foreign bool // the file begins with something else than this journal's id

	copies  map[Target]*copies // in the valid sync groups
	gaps    [][2]int64         // the invalid bytes before valid sync groups
	last    header             // of the last valid sync group; zero without one
	lastPos int64
	end     int64 // after it
}

// run finds the valid sync groups of the file, and returns their journal id. See Read for an id of 0.
func (s *fileScan) run(r *fileReader, id uint64) (uint64, error) {
	first, group, err := r.groupAt(0)
	if err != nil {
		return 0, err
	}
	if group != nil && (id == 0 || differInOneDigit(id, first.id)) {
		id = first.id
	}
	if len(r.buf) >= headerSize {
		mark := binary.BigEndian.Uint64(r.buf)
		s.foreign = mark != id && mark != 0
	}

	s.copies = map[Target]*copies{}
	for pos := int64(0); id != 0; {
		if pos, err = r.find(pos, id); pos < 0 {
			return id, err
		}
		h, group, err := r.groupAt(pos)
		if err != nil {
			return id, err
		}
		if group == nil {
			// The search continues, because a valid sync group after this one shows that it is damaged and not torn.
			pos++
			continue
		}
		if h.generation < s.last.generation {
			break // each generation overwrites the file from its start
		}
		s.add(pos, h, group, r.entries)
		pos = s.end
	}
	return id, nil
}

// differInOneDigit reports whether two ids are the same but for one hexadecimal digit, which damage to RUNNEL explains.
func differInOneDigit(a, b uint64) bool {
	difference := a ^ b
	// The shift drops the equal digits at the low end, four bits each. What is left must fit in one digit.
	return difference>>(bits.TrailingZeros64(difference)&^3) < 16
}

// add notes the valid sync group at pos.
func (s *fileScan) add(pos int64, h header, group []byte, entries []entry) {
	if pos > s.end {
		s.gaps = append(s.gaps, [2]int64{s.end, pos})
	}
	s.last = h
	s.lastPos = pos
	s.end = pos + int64(len(group))
	for i := range entries {
		e := &entries[i]
		c := s.copies[Target{string(e.partition), string(e.topicID), e.number}] // in this form it allocates nothing
		if c == nil {
			c = new(copies)
			s.copies[e.target()] = c
		}
		c.add(e.Patch, s.index, pos+int64(e.at), s.allExtents || len(e.partition) == 0)
	}
}

// damage returns what the file has lost. oldest is the first generation that is needed, and other the generation of the
// other file.
func (s *fileScan) damage(oldest, other uint32) (found []*kafka.CorruptError) {
	report := func(pos int64, reason string) {
		found = append(found, &kafka.CorruptError{
			From: -1, To: -1, File: s.name, Pos: pos,
			Reason: fmt.Errorf("%s; after a power cut, the last records and commits before it may be lost", reason),
		})
	}
	switch {
	case s.missing:
		report(0, "a file of the journal is missing")
	case oldest < other && s.last.generation < oldest:
		// The other file says that the generation before its own is needed, and this file does not have that generation.
		report(0, "a file of the journal has lost its contents")
	case s.foreign && s.end == 0:
		report(0, "the file does not belong to this journal")
	case s.last.generation >= oldest:
		// Gaps count only in a generation that is needed. A crash may have torn the overwrite of an obsolete file.
		for _, gap := range s.gaps {
			report(gap[0], fmt.Sprintf("%d bytes of the journal are damaged", gap[1]-gap[0]))
		}
	}
	return found
}
