package offline

import (
	"errors"
	"fmt"
	"path"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// This file deals with the journal of a crashed engine. The journal of a repair is in journal.go.

// replayJournal lets the survey see the bytes that only the engine's journal has. A check reads through a view. A repair writes the
// bytes back and removes the journal, as an engine would, so that they cannot later be replayed into rewritten files.
func (s *survey) replayJournal() error {
	dir := datadir.Dir{FS: s.FS, Path: s.Dir}
	id, needed, err := neededJournal(dir)
	if !needed {
		return err
	}
	read := broker.ReadJournal
	if s.repairing {
		read = broker.SettleJournal
	}
	replay, err := read(datadir.Dir{FS: tolerantFS{s.FS}, Path: s.Dir}, id)
	if err != nil {
		return err
	}
	for _, d := range replay.Damage {
		s.report(Finding{Damage: true, File: d.File, Pos: d.Pos, Problem: d.Reason.Error(), Action: "write back the rest"})
	}
	if !s.repairing {
		s.FS, err = replay.View()
		return err
	}

	if err := replay.WriteBackAll(); err != nil {
		return err
	}
	if id == 0 {
		return journal.RemoveFiles(dir) // RUNNEL is written again later
	}
	return journal.Remove(dir)
}

// neededJournal reports whether the directory may need a journal. The id is 0 if RUNNEL is too damaged to tell.
func neededJournal(dir datadir.Dir) (id uint64, needed bool, err error) {
	text, err := datadir.ReadText(dir.FS, dir.Join(datadir.FileRunnel))
	if err = ignoreMissing(err); err != nil {
		return 0, false, err
	}
	id, _ = datadir.SplitJournal(text)
	if id != 0 || validRunnel.MatchString(text) {
		return id, id != 0, nil
	}
	needed, err = exists(dir.FS, dir.Join(datadir.JournalFiles[0]))
	return 0, needed, err
}

// tolerantFS wraps each file that it opens in a reader, so that an unreadable page shows as damage and not as an error.
type tolerantFS struct{ vfs.FS }

func (t tolerantFS) OpenRead(name string) (vfs.File, error) {
	f, err := t.FS.OpenRead(name)
	if err != nil {
		return nil, err
	}
	return &reader{File: f}, nil
}

// viewJournalAround returns a file system that has the journalled bytes of the data directory that name lies in. It
// returns fsys for a name that lies in none.
func viewJournalAround(fsys vfs.FS, name string) (vfs.FS, error) {
	const levels = 4 // the directory, topics, a partition, a segment
	for range levels {
		if found, _ := exists(fsys, path.Join(name, datadir.FileRunnel)); found {
			view, _, err := broker.ViewJournal(datadir.Dir{FS: fsys, Path: name})
			if err != nil {
				return nil, errors.Join(fmt.Errorf("%s has crashed, and its files may lack records", name), err)
			}
			return view, nil
		}
		name = path.Join(name, "..")
	}
	return fsys, nil
}
