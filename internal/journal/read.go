package journal

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/bits"
	"slices"

	"github.com/runnelmq/runnel/internal/datadir"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Contents is what the journal of a crashed engine holds.
type Contents struct {
	// Patches has the bytes of each target, by position. The file may since have been removed or replaced.
	Patches map[Target][]vfs.Patch
	// Damage lists the parts of the journal that were durable and are lost. Their targets may lack those bytes.
	Damage []*kafka.CorruptError
}

// Settle makes the journal of a locked directory read the same after any crash. A killed process may have left a round
// that is only in the page cache. If that were written back in part, metadata could lead the log.
func Settle(dir datadir.Dir) error {
	for _, name := range datadir.JournalFiles {
		file, err := dir.FS.Open(dir.Join(name), 0)
		if errors.Is(err, fs.ErrNotExist) {
			continue // Read reports it
		}
		if err != nil {
			return err
		}
		if err := errors.Join(file.Sync(), file.DropCache(0), file.Close()); err != nil {
			return err
		}
	}
	return nil
}

// Read reads the journal with this id, and changes nothing. An id of 0 stands for the one that the files begin with.
// Errors are those of the file system.
func Read(dir datadir.Dir, id uint64) (Contents, error) {
	var scans [2]fileScan
	var oldest uint32
	for i, name := range datadir.JournalFiles {
		scan := &scans[i]
		scan.name = dir.Join(name)
		data, err := readFile(dir.FS, scan.name, math.MaxInt64)
		scan.missing = errors.Is(err, fs.ErrNotExist)
		if err != nil && !scan.missing {
			return Contents{}, err
		}
		if first, round := parseRound(data); round != nil && (id == 0 || differInOneDigit(id, first.id)) {
			id = first.id
		}
		scan.run(data, id)
		oldest = max(oldest, scan.last.oldest)
	}

	var contents Contents
	lists := map[Target]*patchList{}
	for i := range scans {
		scan := &scans[i]
		contents.Damage = append(contents.Damage, scan.damage(oldest, scans[1-i].last.generation)...)
		if scan.last.generation < oldest {
			continue
		}
		for _, round := range scan.rounds {
			eachEntry(round, func(t Target, p vfs.Patch) {
				if lists[t] == nil {
					lists[t] = new(patchList)
				}
				lists[t].add(p)
			})
		}
	}

	contents.Patches = make(map[Target][]vfs.Patch, len(lists))
	for t, list := range lists {
		contents.Patches[t] = list.sorted()
	}
	return contents, nil
}

// differInOneDigit reports whether two ids are the same but for one hexadecimal digit, which damage to RUNNEL explains.
func differInOneDigit(a, b uint64) bool {
	difference := a ^ b
	return difference>>(bits.TrailingZeros64(difference)&^3) < 16
}

// fileScan is the newest generation of one file.
type fileScan struct {
	name    string
	missing bool
	foreign bool     // the file begins with something else than this journal's id
	last    header   // of its last round; zero without one
	rounds  [][]byte // the valid ones, in order
	end     int      // of the last of them
	gaps    [][2]int // the bytes before one of them that are no round
}

// run finds the valid rounds in the bytes of the file.
func (s *fileScan) run(data []byte, id uint64) {
	mark := binary.BigEndian.AppendUint64(nil, id)
	if len(data) >= headerSize {
		first := binary.BigEndian.Uint64(data)
		s.foreign = first != id && first != 0
	}
	for pos := 0; id != 0; {
		skipped := bytes.Index(data[pos:], mark)
		if skipped < 0 {
			return
		}
		pos += skipped
		h, round := parseRound(data[pos:])
		if round == nil || !eachEntry(round, func(Target, vfs.Patch) {}) {
			pos++
			continue
		}
		if h.generation < s.last.generation {
			return // each generation overwrites the file from its start
		}
		if pos > s.end {
			s.gaps = append(s.gaps, [2]int{s.end, pos})
		}
		s.last = h
		s.rounds = append(s.rounds, round)
		pos += len(round)
		s.end = pos
	}
}

// damage returns what the file has lost. oldest is the first generation that is needed, and other the generation of the
// other file.
func (s *fileScan) damage(oldest, other uint32) (found []*kafka.CorruptError) {
	report := func(pos int, reason string) {
		found = append(found, &kafka.CorruptError{
			From: -1, To: -1, File: s.name, Pos: int64(pos),
			Reason: fmt.Errorf("%s; after a power cut, the last records and commits before it may be lost", reason),
		})
	}
	switch {
	case s.missing:
		report(0, "a file of the journal is missing")
	case oldest < other && s.last.generation < oldest:
		report(0, "a file of the journal has lost its contents")
	case s.foreign && len(s.rounds) == 0:
		report(0, "the file does not belong to this journal")
	case s.last.generation >= oldest:
		for _, gap := range s.gaps {
			report(gap[0], fmt.Sprintf("%d bytes of the journal are damaged", gap[1]-gap[0]))
		}
	}
	return found
}

// readRounds calls fn with the entries in the first size bytes of a running journal's file.
func readRounds(dir datadir.Dir, file int, size int64, fn func(Target, vfs.Patch)) error {
	if size == 0 {
		return nil
	}
	name := dir.Join(datadir.JournalFiles[file])
	data, err := readFile(dir.FS, name, size)
	if err != nil {
		return err
	}
	for pos := int64(0); pos < size; {
		_, round := parseRound(data[min(pos, int64(len(data))):])
		if round == nil || !eachEntry(round, fn) {
			return fmt.Errorf("%w: the journal %s is damaged at byte %d", kafka.ErrCorrupt, name, pos)
		}
		pos += int64(len(round))
	}
	return nil
}

// readFile returns up to limit bytes of a journal's file.
func readFile(fsys vfs.FS, name string, limit int64) ([]byte, error) {
	file, err := fsys.OpenRead(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data := make([]byte, min(file.Size(), limit, MaxFileBytes+2*maxRound)) // no round lies further
	if n, err := file.ReadAt(data, 0); n < len(data) {
		return nil, err
	}
	return data, nil
}

// patchList collects copies of one target's patches, and joins those that follow each other.
type patchList []vfs.Patch

func (l *patchList) add(p vfs.Patch) {
	if n := len(*l); n > 0 && (*l)[n-1].End() == p.Pos {
		last := &(*l)[n-1]
		last.Data = append(last.Data, p.Data...)
		return
	}
	*l = append(*l, vfs.Patch{Pos: p.Pos, Data: bytes.Clone(p.Data)})
}

func (l patchList) sorted() []vfs.Patch {
	slices.SortFunc(l, func(a, b vfs.Patch) int { return cmp.Compare(a.Pos, b.Pos) })
	return l
}
