package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// Survey says how the files of a backup differ from its list. A tool that copies a backup over an older one can
// leave files of both, and an interrupted update can leave bytes after the listed end of a file.
type Survey struct {
	// Damage has the files that are missing or differ, except hints. A damaged list is the only entry.
	Damage []*kafka.CorruptError
	// Extra has the files and directories that are not part of the backup, and the hints that differ. Their names are
	// relative to the backup.
	Extra []string

	// Dir is the backup, with all its files.
	Dir datadir.Dir

	list   *fileList
	longer []string // files that are longer than their listed size
}

// Depth says how much Inspect reads.
type Depth int8

const (
	// ReadLittle assumes that a segment or an index is intact if it has its listed size.
	ReadLittle Depth = iota
	// ReadAll compares the checksum of every file.
	ReadAll
)

// Inspect compares the files of a backup with its list. It returns nil and no error for a directory without a list.
func Inspect(ctx context.Context, dir datadir.Dir, depth Depth) (*Survey, error) {
	s := &Survey{Dir: dir}
	list, err := readList(dir)
	if errors.Is(err, errDamagedList) {
		s.addDamage(datadir.FileBackup, err)
		return s, nil
	}
	if list == nil || wasOpenedSince(dir, list) {
		return nil, err
	}
	s.list = list

	sizes, err := s.findFiles()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(list.files)) {
		size, found := sizes[name]
		if err := s.compare(ctx, name, size, found, depth); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// findFiles returns the sizes of the listed files that are there, and adds all others to Extra.
func (s *Survey) findFiles() (sizes map[string]int64, err error) {
	directories := map[string]bool{datadir.Topics: true}
	for name := range s.list.files {
		directories[path.Dir(name)] = true
	}

	sizes = map[string]int64{}
	for _, dir := range slices.Sorted(maps.Keys(directories)) {
		infos, err := s.Dir.FS.List(s.path(dir))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, info := range infos {
			name := path.Join(dir, info.Name)
			if _, listed := s.list.files[name]; listed && !info.Dir {
				sizes[name] = info.Size
			} else if !directories[name] && name != path.Join(datadir.Meta, datadir.FileLock) {
				s.Extra = append(s.Extra, name)
			}
		}
	}
	return sizes, nil
}

// wasOpenedSince reports whether a version that knows no backups has written to the directory, and has left BACKUP
// there. The list is out of date then.
func wasOpenedSince(dir datadir.Dir, list *fileList) bool {
	if _, err := dir.FS.Stat(path.Join(dir.Part(datadir.Meta), list.store)); !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	generation, _ := meta.Generation(dir.FS, dir.Part(datadir.Meta))
	return generation > list.store || len(generation) > len(list.store)
}

// compare checks one file against its entry in the list, and records any difference in the survey.
func (s *Survey) compare(ctx context.Context, name string, size int64, found bool, depth Depth) error {
	want := s.list.files[name]
	var problem error
	switch {
	case !found:
		problem = errors.New("the backup lists this file, but it is missing")
	case size < want.size:
		problem = fmt.Errorf("the backup lists this file with %d bytes, but it has %d", want.size, size)
	case depth == ReadAll || size > want.size || path.Dir(name) == datadir.Meta || path.Base(name) == log.FileMetadata:
		crc, err := checksum(s.Dir.FS, s.path(name), want.size, func(int) error { return ctx.Err() })
		if err != nil {
			return err
		}
		if crc != want.crc {
			problem = errWrongChecksum
		}
	}

	switch {
	case problem == nil && size > want.size:
		s.longer = append(s.longer, name)
	case problem == nil:
	case !want.hint:
		s.addDamage(name, problem)
	case found:
		s.Extra = append(s.Extra, name)
	}
	return nil
}

var errWrongChecksum = errors.New("the backup lists this file with another checksum")

func (s *Survey) addDamage(name string, reason error) {
	s.Damage = append(s.Damage, s.damage(name, reason))
}

func (s *Survey) damage(name string, reason error) *kafka.CorruptError {
	return &kafka.CorruptError{From: -1, To: -1, File: s.path(name), Reason: reason}
}

// path returns where a file of the backup is, also during a switch.
func (s *Survey) path(name string) string {
	first, rest, _ := strings.Cut(name, "/")
	return path.Join(s.Dir.Part(first), rest)
}

// err returns an error if the backup has damage.
func (s *Survey) err() error {
	if len(s.Damage) == 0 {
		return nil
	}
	return damagedBackup(s.Damage[0])
}

// CheckMeta returns an error for damage outside the partitions, which leaves nothing to open.
func (s *Survey) CheckMeta() error {
	for _, d := range s.Damage {
		if path.Dir(path.Dir(d.File)) != s.path(datadir.Topics) {
			return damagedBackup(d)
		}
	}
	return nil
}

// CheckPartition refuses a partition whose files are not those that are listed: they may be of two backups. A nil
// survey refuses none.
func (s *Survey) CheckPartition(tp kafka.TopicPartition) error {
	if s == nil {
		return nil
	}
	dir := s.path(path.Join(datadir.Topics, tp.String()))
	for _, d := range s.Damage {
		if path.Dir(d.File) == dir {
			named := *d
			named.TopicPartition = tp
			return damagedBackup(&named)
		}
	}
	return nil
}

// damagedBackup adds to damage what the user can do about it.
func damagedBackup(d *kafka.CorruptError) error {
	return fmt.Errorf("%w; if this is a copy of a backup, copy it again, or else 'runnel repair' keeps what it can", d)
}

// View returns a read-only view of the file system in which the backup has nothing but what it lists.
func (s *Survey) View() vfs.FS {
	if len(s.Extra) == 0 && len(s.longer) == 0 {
		return vfs.ReadOnly(s.Dir.FS)
	}

	hidden := map[string]bool{}
	sizes := map[string]int64{}
	for _, name := range s.Extra {
		hidden[s.path(name)] = true
	}
	for _, name := range s.longer {
		sizes[s.path(name)] = s.list.files[name].size
	}
	return vfs.Hide(s.Dir.FS, hidden, sizes)
}

// Tidy durably makes the backup what View shows. It returns the directory to which it has moved Extra, "" if there is
// none. The backup is locked. After a crash, survey it and call Tidy again.
func (s *Survey) Tidy() (movedTo string, err error) {
	for _, name := range s.longer {
		if err := cutFile(s.Dir.FS, s.path(name), s.list.files[name].size); err != nil {
			return "", err
		}
	}
	if len(s.Extra) == 0 {
		return "", nil
	}

	movedTo = path.Join(s.Dir.Path, datadir.Extra, rand.Text()[:8])
	if err := datadir.MkdirAll(s.Dir.FS, movedTo); err != nil {
		return "", err
	}
	_ = vfs.Restrict(s.Dir.FS, movedTo, vfs.OwnerOnly) // fails only where there are no permissions

	changed := map[string]bool{}
	for _, name := range s.Extra {
		from, to := s.path(name), path.Join(movedTo, name)
		if err := datadir.MkdirAll(s.Dir.FS, path.Dir(to)); err != nil {
			return "", err
		}
		if err := s.Dir.FS.Rename(from, to); err != nil {
			return "", err
		}
		changed[path.Dir(from)] = true
		changed[path.Dir(to)] = true
	}
	for _, dir := range slices.Sorted(maps.Keys(changed)) {
		if err := s.Dir.FS.SyncDir(dir); err != nil {
			return "", err
		}
	}
	return movedTo, nil
}

// cutFile durably shortens a log's file. One that has another name is copied first.
func cutFile(fsys vfs.FS, name string, size int64) error {
	if err := log.Unshare(fsys, name, size); err != nil {
		return err
	}
	f, err := fsys.Open(name, 0)
	if err != nil {
		return err
	}
	err = f.Truncate(size)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}
