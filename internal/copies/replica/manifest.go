package replica

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// extent is a range of bytes in the body of an object.
type extent struct {
	objectID
	At     int64  `json:"at,omitempty"`
	Length int64  `json:"length"`
	CRC    uint32 `json:"crc"` // CRC-32 (IEEE)
	// Of is the size of the object's body, which tells how much of it is dead. It is 0 for an increment or a temporary object.
	Of int64 `json:"of,omitempty"`
}

func lengthOf(extents []extent) (bytes int64) {
	for _, e := range extents {
		bytes += e.Length
	}
	return bytes
}

// adoptExtents checks the extents of the increment with this number. An extent without an object id lies in the increment itself,
// and gets the increment's number.
func adoptExtents(extents []extent, number int64) error {
	for i := range extents {
		e := &extents[i]
		if e.objectID == (objectID{}) {
			e.Number = number
		}
		isLater := e.Term > number || (e.Term == 0 && e.Number > number)
		fits := e.Length > 0 && e.At >= 0 && e.At <= int64(maxBodyBytes)-e.Length
		if e.Term < 0 || e.Number < 1 || isLater || !fits {
			return errors.New("it has an extent that is not valid")
		}
	}
	return nil
}

// file is a file of a log. Its extents are only appended to, so a copy of the value stays valid.
type file struct {
	Size    int64    `json:"size"`
	Extents []extent `json:"extents,omitempty"`
	ModTime int64    `json:"modTime,omitempty"` // ns; 0 while it can grow
	ID      uint64   `json:"id,omitempty"`      // vfs.Info.ID in the writer's directory
}

// extentsAfter yields the extents that a partial file still lacks, and their positions, the last first. have is the size of that file.
// A base may have joined extents, so one of them can repeat bytes that the file has.
func (f file) extentsAfter(have int64) iter.Seq2[int64, extent] {
	return func(yield func(int64, extent) bool) {
		end := f.Size
		for _, e := range slices.Backward(f.Extents) {
			if end <= have || !yield(end-e.Length, e) {
				return
			}
			end -= e.Length
		}
	}
}

// storedLog is a partition's directory.
type storedLog struct {
	ID    meta.PartitionID `json:"id"`
	End   int64            `json:"end"` // offset; the files may hold one more batch
	Files map[string]file  `json:"files"`
}

// manifest is the state of the copy after an increment.
type manifest struct {
	Logs     map[string]*storedLog `json:"logs"`     // by the name of the directory
	Metadata []extent              `json:"metadata"` // zstd frames, with the changes that fill an empty store
	Claims   []int64               `json:"claims"`   // ascending
	// Floor is set in a base. No later increment names a data object before it, unless the base does.
	Floor objectID `json:"floor"`
	// Purged is when the last purge began, in ms, and Settled the last data object that was begun before it ended.
	Purged  int64    `json:"purged"`
	Settled objectID `json:"settled"`
}

// changes is the difference between two manifests.
type changes struct {
	Removed       []string              `json:"removed,omitempty"` // logs; they go first
	Logs          map[string]*logChange `json:"logs,omitempty"`
	ResetMetadata bool                  `json:"resetMetadata,omitempty"` // Metadata replaces the stream
	Metadata      []extent              `json:"metadata,omitempty"`
}

// logChange adds or changes a log.
type logChange struct {
	ID      *meta.PartitionID `json:"id,omitempty"` // of a new log
	End     int64             `json:"end"`
	Removed []string          `json:"removed,omitempty"` // files; they go first
	// Files has the new state of each file that changes, but only the extents that are appended to it.
	Files map[string]file `json:"files,omitempty"`
}

func newManifest() *manifest { return &manifest{Logs: map[string]*storedLog{}} }

// clone returns a manifest that shares only extents with m.
func (m *manifest) clone() *manifest {
	c := *m
	c.Logs = make(map[string]*storedLog, len(m.Logs))
	for dir, l := range m.Logs {
		c.Logs[dir] = &storedLog{ID: l.ID, End: l.End, Files: maps.Clone(l.Files)}
	}
	return &c
}

// hasFilesOf reports whether two manifests have files of the same names and sizes.
func (m *manifest) hasFilesOf(other *manifest) bool {
	return maps.EqualFunc(m.Logs, other.Logs, func(a, b *storedLog) bool {
		return maps.EqualFunc(a.Files, b.Files, func(a, b file) bool { return a.Size == b.Size })
	})
}

// fileExtents yields the extents of all files.
func (m *manifest) fileExtents() iter.Seq[extent] {
	return func(yield func(extent) bool) {
		for _, l := range m.Logs {
			for _, f := range l.Files {
				for _, e := range f.Extents {
					if !yield(e) {
						return
					}
				}
			}
		}
	}
}

// extents returns all that m names.
func (m *manifest) extents() []extent {
	return slices.AppendSeq(slices.Clone(m.Metadata), m.fileExtents())
}

// extents returns all that c names, the metadata first.
func (c *changes) extents() []extent {
	all := slices.Clone(c.Metadata)
	for _, l := range c.Logs {
		for _, f := range l.Files {
			all = append(all, f.Extents...)
		}
	}
	return all
}

// adopt checks a manifest that the increment with this number has brought.
func (m *manifest) adopt(number int64) error {
	hasFloor := m.Floor.Term >= 1 && m.Floor.Term <= number && m.Floor.Number >= 1
	if m.Logs == nil || !hasFloor || !slices.IsSorted(m.Claims) {
		return errors.New("its manifest is not valid")
	}
	for dir, l := range m.Logs {
		if l == nil || l.Files == nil {
			return errors.New("its manifest has a log without files")
		}
		if err := adoptFiles(dir, l.Files, number); err != nil {
			return err
		}
		for name, f := range l.Files {
			if lengthOf(f.Extents) != f.Size {
				return errWrongSize(dir, name)
			}
		}
	}
	return adoptExtents(m.Metadata, number)
}

// adopt checks changes that the increment with this number has brought.
func (c *changes) adopt(number int64) error {
	for dir, l := range c.Logs {
		if l == nil {
			return errors.New("it has an empty change")
		}
		if err := adoptFiles(dir, l.Files, number); err != nil {
			return err
		}
	}
	return adoptExtents(c.Metadata, number)
}

// adoptFiles checks the files of a log. It refuses any name that is not valid for a log, so that a download writes nothing elsewhere.
func adoptFiles(dir string, files map[string]file, number int64) error {
	if !isLogDir(dir) {
		return fmt.Errorf("%s is not the name of a partition", kafka.Printable(dir))
	}
	for name, f := range files {
		if !log.IsImageName(name) {
			return fmt.Errorf("%s is not the name of a log's file", kafka.Printable(name))
		}
		if f.Size < 0 || f.Size > log.MaxSegmentBytes {
			return errWrongSize(dir, name)
		}
		if err := adoptExtents(f.Extents, number); err != nil {
			return err
		}
	}
	return nil
}

func isLogDir(dir string) bool {
	dash := strings.LastIndexByte(dir, '-')
	if dash < 0 {
		return false
	}
	n, err := strconv.ParseInt(dir[dash+1:], 10, 32)
	tp := kafka.TopicPartition{Topic: dir[:dash], Partition: int32(n)}
	return err == nil && tp.String() == dir && kafka.CheckTopicName(tp.Topic) == nil
}

func errWrongSize(dir, name string) error {
	return fmt.Errorf("the size of %s/%s is not valid", dir, name)
}

// apply changes m. After an error, m must not be used.
func (m *manifest) apply(c *changes) error {
	for _, dir := range c.Removed {
		delete(m.Logs, dir)
	}
	for dir, change := range c.Logs {
		l := m.Logs[dir]
		if (l == nil) != (change.ID != nil) {
			return fmt.Errorf("its change of %s does not fit the increments before", dir)
		}
		if l == nil {
			l = &storedLog{ID: *change.ID, Files: map[string]file{}}
			m.Logs[dir] = l
		}
		if err := l.apply(dir, change); err != nil {
			return err
		}
	}
	if c.ResetMetadata {
		m.Metadata = nil
	}
	m.Metadata = append(m.Metadata, c.Metadata...)
	return nil
}

func (l *storedLog) apply(dir string, change *logChange) error {
	l.End = change.End
	for _, name := range change.Removed {
		delete(l.Files, name)
	}
	for name, f := range change.Files {
		before := l.Files[name]
		if before.Size+lengthOf(f.Extents) != f.Size {
			return errWrongSize(dir, name)
		}
		f.Extents = append(before.Extents, f.Extents...)
		l.Files[name] = f
	}
	return nil
}
