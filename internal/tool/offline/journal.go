package offline

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// A repair works in repair/<n>:
//
//  1. Write all new files to new/, and then the journal. A crash leaves the directory as it was.
//  2. Replace RUNNEL with a line that names the repair. Every version refuses such a directory, and quotes the line.
//  3. Move the old files to old/, and the new ones into their places. This step can be repeated.
//  4. Restore RUNNEL.
const (
	dirNew      = "new"
	dirOld      = datadir.RepairOld
	fileJournal = "journal.json"
	fileCleared = "cleared" // in new/: all old files are moved
	fileReport  = "report.txt"

	// interruptedText is the same in all formats. The repair of an earlier release would take any other line for damage, and write
	// format 1. With this one it reads the journal, and stops if that has a format which it does not know.
	interruptedText = "runnel 1, but %s was interrupted: run runnel repair --apply\n"
)

// interrupted matches the text of RUNNEL during a repair. Its group is the repair's directory.
var interrupted = regexp.MustCompile("^" + fmt.Sprintf(interruptedText, `(repair/\d+)`) + "$")

// A repairJournal has all that steps 2 to 4 need, so that a later run can finish them.
type repairJournal struct {
	Runnel string `json:"runnel"` // the text that step 4 restores
	// Moves are names relative to the engine's directory. Each is set aside if it exists, and replaced if new/ has it.
	Moves []string `json:"moves"`
}

// newWorkDir creates the next repair/<n>. It reuses one that was interrupted in step 1.
func (s *survey) newWorkDir() (string, error) {
	for n := 1; ; n++ {
		work := path.Join(dirRepair, strconv.Itoa(n))
		infos, err := list(s.FS, s.abs(work))
		if err != nil {
			return "", err
		}
		var names []string
		for _, entry := range infos {
			names = append(names, entry.Name)
		}
		used := len(names) > 0 && (slices.Contains(names, dirOld) || !slices.Contains(names, dirNew))
		if used {
			continue
		}

		if err := removeAll(s.FS, s.abs(work, dirNew)); err != nil {
			return "", err
		}
		if err := makeDirs(s.FS, s.Dir, path.Join(work, dirNew)); err != nil {
			return "", err
		}
		keepPrivate(s.FS, s.abs(work), vfs.OwnerOnly) // the old files leave the directories that have protected them
		return work, nil
	}
}

// writeJournal ends step 1: it makes the journal and the report durable.
func (s *survey) writeJournal(work string, report *bytes.Buffer) error {
	text, err := json.MarshalIndent(repairJournal{Runnel: s.runnelText, Moves: s.moves}, "", " ")
	if err != nil {
		return err
	}
	files := map[string][]byte{fileJournal: text, fileReport: report.Bytes()}
	if err := writeFiles(s.FS, s.abs(work), files); err != nil {
		return err
	}
	return s.FS.SyncDir(s.abs(work))
}

// resume finishes an interrupted repair, if there is one.
func (s *survey) resume() error {
	text, err := s.readRunnel()
	match := interrupted.FindStringSubmatch(text)
	if match == nil {
		return err
	}
	if _, err := s.checkRunnel(); err != nil {
		return err
	}
	return s.commit(match[1])
}

// commit performs steps 2 to 4.
func (s *survey) commit(work string) error {
	var j repairJournal
	text, err := readFile(s.FS, s.abs(work, fileJournal))
	if err != nil {
		return err
	}
	if json.Unmarshal(text, &j) != nil || !validRunnel.MatchString(j.Runnel) ||
		slices.ContainsFunc(j.Moves, func(name string) bool { return !fs.ValidPath(name) }) {
		return fmt.Errorf("%w: %s is damaged", kafka.ErrCorrupt, s.abs(work, fileJournal))
	}

	if err := s.keepDamagedRunnel(work); err != nil {
		return err
	}
	err = replaceFile(s.FS, s.abs(datadir.FileRunnel), strings.NewReader(fmt.Sprintf(interruptedText, work)))
	if err == nil {
		err = s.moveAll(work, j.Moves)
	}
	if err == nil {
		err = replaceFile(s.FS, s.abs(datadir.FileRunnel), strings.NewReader(j.Runnel))
	}
	if err != nil {
		return fmt.Errorf("the repair is incomplete; remove the cause and run it again: %w", err)
	}

	s.Kept = s.abs(work)
	_ = removeAll(s.FS, s.abs(work, dirNew)) // only copies are left there
	return nil
}

// keepDamagedRunnel copies RUNNEL to the old files if the repair will not restore its text.
func (s *survey) keepDamagedRunnel(work string) error {
	b, err := readFile(s.FS, s.abs(datadir.FileRunnel))
	if err != nil || validRunnel.Match(b) || interrupted.Match(b) {
		return ignoreMissing(err)
	}
	if err := makeDirs(s.FS, s.abs(work), dirOld); err != nil {
		return err
	}
	return replaceFile(s.FS, s.abs(work, dirOld, datadir.FileRunnel), bytes.NewReader(b))
}

// moveAll performs step 3. It makes all old files durable in old/ before it moves any new file into place.
func (s *survey) moveAll(work string, moves []string) error {
	mark := s.abs(work, dirNew, fileCleared)
	cleared, err := exists(s.FS, mark)
	if err == nil && !cleared {
		err = s.moveEach(moves, ".", path.Join(work, dirOld))
	}
	if err == nil {
		err = replaceFile(s.FS, mark, strings.NewReader(""))
	}
	if err != nil {
		return err
	}
	return s.moveEach(moves, path.Join(work, dirNew), ".")
}

// moveEach durably moves the entries that exist from one tree to another.
func (s *survey) moveEach(moves []string, from, to string) error {
	var dirs []string // to sync afterwards
	for _, name := range moves {
		if dir := path.Dir(name); len(dirs) == 0 || dirs[len(dirs)-1] != dir {
			dirs = append(dirs, dir)
			if err := makeDirs(s.FS, s.Dir, path.Join(to, dir)); err != nil {
				return err
			}
		}
		if err := ignoreMissing(s.rename(s.abs(from, name), s.abs(to, name))); err != nil {
			return err
		}
	}

	for _, dir := range dirs {
		if err := errors.Join(s.FS.SyncDir(s.abs(to, dir)), ignoreMissing(s.FS.SyncDir(s.abs(from, dir)))); err != nil {
			return err
		}
	}
	return nil
}

// rename moves a file or directory, even between file systems: topics/ or a partition may lie on another disk.
func (s *survey) rename(from, to string) error {
	err := s.FS.Rename(from, to)
	if !errors.Is(err, syscall.EXDEV) {
		return err
	}

	info, err := s.FS.Stat(from)
	if err != nil {
		return err
	}
	if info.Dir {
		infos, lerr := s.FS.List(from)
		err = errors.Join(lerr, makeDirs(s.FS, path.Dir(to), path.Base(to)))
		for i := 0; i < len(infos) && err == nil; i++ {
			err = s.rename(path.Join(from, infos[i].Name), path.Join(to, infos[i].Name))
		}
	} else {
		err = withFile(s.FS, from, func(r *reader) error {
			return replaceFile(s.FS, to, io.NewSectionReader(r, 0, r.Size()))
		})
		if err == nil {
			err = s.FS.SetModTime(to, info.ModTime)
		}
	}
	if err != nil {
		return err
	}
	keepPrivate(s.FS, to, vfs.PrivacyOf(s.FS, from))
	return s.FS.Remove(from)
}
