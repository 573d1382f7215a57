package journal

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Contents is what the journal of a crashed engine holds. The bytes stay in its files, which must not change while it is
// used. It is safe for concurrent use.
type Contents struct {
	// Damage lists the parts of the journal that were durable and are lost. Their targets may lack those bytes.
	Damage []*kafka.CorruptError

	dir    datadir.Dir
	copies map[Target]copies
	last   [2]lastSyncGroup
	index  *index
}

// index has all extents of all targets. They take much memory, so they are collected only when a segment has to be written, by
// reading the journal again.
type index struct {
	sync.Mutex
	id     uint64
	copies map[Target]copies
}

// lastSyncGroup is the last valid sync group of a file. Its header is zero without one.
type lastSyncGroup struct {
	header
	pos int64
}

// Settle syncs and reads the journal of a locked directory, so that the journal reads the same after any further crash. A killed
// process may have left a sync group that is only in the page cache. If that group were written back in part, metadata could be
// ahead of the log.
func Settle(dir datadir.Dir, id uint64) (Contents, error) {
	if err := withFiles(dir, func(_ int, file vfs.File) error { return file.Sync() }); err != nil {
		return Contents{}, err
	}
	contents, err := Read(dir, id)
	if err != nil {
		return Contents{}, err
	}

	// After a failed sync, cached pages can look as if they were written. The journal writes no sync group after a failed sync,
	// so only the last group of each file has to be read from the disk.
	err = withFiles(dir, func(i int, file vfs.File) error { return file.DropCache(contents.last[i].pos) })
	if err != nil {
		return Contents{}, err
	}
	if contents.lastSyncGroupsAreThere() {
		return contents, nil
	}
	// A last sync group was only in the page cache, or cannot be read. So what the first read has found does not hold.
	return Read(dir, id)
}

// withFiles calls fn with each file of the journal that exists.
func withFiles(dir datadir.Dir, fn func(index int, file vfs.File) error) error {
	for i, name := range datadir.JournalFiles {
		file, err := dir.FS.Open(dir.Join(name), 0)
		if errors.Is(err, fs.ErrNotExist) {
			continue // Read reports it
		}
		if err != nil {
			return err
		}
		if err := errors.Join(fn(i, file), file.Close()); err != nil {
			return err
		}
	}
	return nil
}

// lastSyncGroupsAreThere reads the last sync group of each file again, and reports whether it is the same.
func (c Contents) lastSyncGroupsAreThere() bool {
	for i, last := range c.last {
		if last.generation == 0 { // the file has no valid sync group
			continue
		}
		r, err := openReader(c.dir, i)
		if err != nil {
			return false
		}
		h, group, _ := r.groupAt(last.pos) // Read reports an error
		r.close()
		if group == nil || h != last.header {
			return false
		}
	}
	return true
}

// Read reads and checks the journal with this id, and changes nothing. With an id of 0, it uses the id that the files begin with.
// It returns only errors of the file system, and lists damage in Contents.Damage.
func Read(dir datadir.Dir, id uint64) (Contents, error) {
	c, err := read(dir, id, false)
	c.index = &index{id: id}
	return c, err
}

// extentsOf returns all extents of a target. An error is not remembered, since the disk may work again.
func (c Contents) extentsOf(t Target) ([]extent, error) {
	if t.Partition == "" {
		return c.copies[t].extents, nil
	}
	c.index.Lock()
	defer c.index.Unlock()
	if c.index.copies == nil {
		again, err := read(c.dir, c.index.id, true)
		if err != nil {
			return nil, err
		}
		if again.last != c.last || len(again.Damage) != len(c.Damage) {
			return nil, fmt.Errorf("the journal in %s has changed since it was first read", c.dir.Path)
		}
		c.index.copies = again.copies
	}
	return c.index.copies[t].extents, nil
}

// read implements Read. Without allExtents it keeps only the last extents of a segment. It always keeps all extents of the
// store's logs, since they are always needed.
func read(dir datadir.Dir, id uint64, allExtents bool) (Contents, error) {
	var scans [2]fileScan
	var oldest uint32
	for i, name := range datadir.JournalFiles {
		scan := &scans[i]
		*scan = fileScan{index: i, name: dir.Join(name), allExtents: allExtents}
		r, err := openReader(dir, i)
		if err == nil {
			id, err = scan.run(r, id)
			r.close()
		}
		scan.missing = errors.Is(err, fs.ErrNotExist)
		if err != nil && !scan.missing {
			return Contents{}, err
		}
		oldest = max(oldest, scan.last.oldest)
	}

	c := Contents{dir: dir, copies: map[Target]copies{}}
	for i := range scans {
		scan := &scans[i]
		c.last[i] = lastSyncGroup{scan.last, scan.lastPos}
		c.Damage = append(c.Damage, scan.damage(oldest, scans[1-i].last.generation)...)
		if scan.last.generation < oldest {
			// The file has no generation that is still needed. The targets of earlier generations have been synced.
			continue
		}
		for t, found := range scan.copies {
			c.copies[t] = copies{append(found.runs, c.copies[t].runs...), append(found.extents, c.copies[t].extents...)}
		}
	}
	for _, all := range c.copies {
		slices.SortFunc(all.runs, func(a, b run) int { return cmp.Compare(a.pos, b.pos) })
		slices.SortFunc(all.extents, func(a, b extent) int { return cmp.Compare(a.pos, b.pos) })
	}
	return c, nil
}

// Targets returns the targets in a fixed order, those of the store first. A target's file may since have been removed or
// replaced.
func (c Contents) Targets() []Target {
	return slices.SortedFunc(maps.Keys(c.copies), func(a, b Target) int {
		return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.TopicID, b.TopicID), cmp.Compare(a.Number, b.Number))
	})
}

// Patches returns all bytes of a target, by position.
func (c Contents) Patches(t Target) ([]vfs.Patch, error) {
	if _, ok := c.copies[t]; !ok {
		return nil, nil
	}
	extents, err := c.extentsOf(t)
	if err != nil {
		return nil, err
	}
	return c.load(extents)
}

// LastPatch returns the bytes of a target that were staged last. t is one of Targets.
func (c Contents) LastPatch(t Target) (vfs.Patch, error) {
	list := c.copies[t].extents
	patches, err := c.load(list[len(list)-1:])
	if err != nil {
		return vfs.Patch{}, err
	}
	return patches[0], nil
}

func (c Contents) load(list []extent) ([]vfs.Patch, error) {
	var all patchList
	for p, err := range c.stream(list) {
		if err != nil {
			return nil, err
		}
		all.add(p)
	}
	return all, nil
}

// stream yields the bytes of the extents, with neighbours joined up to bufferSize. Each patch is valid until the next.
func (c Contents) stream(list []extent) iter.Seq2[vfs.Patch, error] {
	return func(yield func(vfs.Patch, error) bool) {
		var readers [2]*fileReader
		var p vfs.Patch
		for i, e := range list {
			var err error
			if readers[e.file] == nil {
				if readers[e.file], err = openReader(c.dir, int(e.file)); err != nil {
					yield(p, err)
					return
				}
				defer readers[e.file].close()
			}

			have := len(p.Data)
			p.Pos = int64(e.pos) - int64(have)
			p.Data = slices.Grow(p.Data, int(e.size))[:have+int(e.size)]
			err = readFull(readers[e.file].file, p.Data[have:], int64(e.at))
			goesOn := i+1 < len(list) && int64(list[i+1].pos) == p.End() && len(p.Data) < bufferSize
			if goesOn && err == nil {
				continue
			}
			if !yield(p, err) || err != nil {
				return
			}
			p.Data = p.Data[:0]
		}
	}
}

// patchList collects copies of one target's patches, and joins adjacent ones.
type patchList []vfs.Patch

func (l *patchList) add(p vfs.Patch) {
	if n := len(*l); n > 0 && (*l)[n-1].End() == p.Pos {
		last := &(*l)[n-1]
		last.Data = append(last.Data, p.Data...)
		return
	}
	*l = append(*l, vfs.Patch{Pos: p.Pos, Data: slices.Clone(p.Data)})
}

func (l patchList) sorted() []vfs.Patch {
	slices.SortFunc(l, func(a, b vfs.Patch) int { return cmp.Compare(a.Pos, b.Pos) })
	return l
}
