package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// local is what a locked directory holds. Only place and hasFollowed are set for a directory without data.
type local struct {
	engine  string // the id in RUNNEL
	lineage meta.Lineage
	// unchanged says that no engine or tool has opened the metadata since the last capture of a run.
	unchanged bool
	place     vfs.Place
	// hasFollowed says that it has files of a download that was never finished, as a standby leaves them.
	hasFollowed bool
}

func (l local) hasData() bool { return l.engine != "" }

// inspectDirectory finishes an interrupted move to superseded/, and changes nothing else that holds data.
func inspectDirectory(o *Options) (l local, err error) {
	dir := o.Dir.WithStagedParts()
	l.place = vfs.PlaceOf(dir.FS, dir.Join(datadir.FileLock))
	text, err := datadir.ReadText(dir.FS, dir.Part(datadir.FileRunnel))
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return l, err
	case text == datadir.RunnelSuperseded:
		l.hasFollowed = true
		return l, finishSuperseding(dir)
	case text == datadir.RunnelUnfinished:
		logs, _ := dir.FS.List(dir.Join(datadir.Topics)) // the download reports an error
		l.hasFollowed = len(logs) > 0
		return l, nil
	}
	if made, _, err := dir.CheckRunnel(); err != nil || !made {
		return l, err
	}

	l.engine = datadir.EngineID(text)
	if l.engine == "" {
		return l, fmt.Errorf("%w: %s has no engine id", kafka.ErrCorrupt, datadir.FileRunnel)
	}
	if l.lineage, err = o.ReadLineage(); err != nil {
		return l, err
	}
	generation, err := meta.Generation(dir.FS, dir.Part(datadir.Meta))
	l.unchanged = generation == l.lineage.Generation
	return l, err
}

// knowsACopy reports whether the directory has written to a copy, or has been filled from one.
func (l local) knowsACopy() bool { return l.lineage.Chain != "" || l.hasFollowed }

// hasAllOf reports whether the directory could send the state of a head again.
func (l local) hasAllOf(head *header) bool {
	return l.engine == head.Engine && l.lineage.Contains(head.Version)
}

// check returns an error for a copy of another service, and for a directory whose data must neither replace a copy with this
// head, nor be replaced by that copy.
func (l local) check(head *header, s *Settings) error {
	const advice = "to keep the directory, give it an empty prefix, and set Remote.Move; to use the remote copy, give that an empty directory"
	switch {
	case head.Service != "" && head.Service != s.Name && !s.Rewinds:
		return fmt.Errorf("%w: the remote copy belongs to the service %q, and Remote.Name is %q; each service needs a prefix of its own",
			kafka.ErrInvalidConfig, head.Service, s.Name)
	case head.Number == 0 && l.knowsACopy() && !s.Move:
		return fmt.Errorf("%w: the directory belongs to a remote copy, but this store or prefix is empty; correct it, or stop all "+
			"other instances and set Remote.Move to begin a new copy", kafka.ErrInvalidConfig)
	case !l.hasData() || head.Number == 0:
		return nil
	case l.engine != head.Engine:
		return fmt.Errorf("%w: the store has the remote copy of another engine; %s", kafka.ErrInvalidConfig, advice)
	case l.lineage.Contains(head.Version) || s.Rewinds:
		return nil
	case l.lineage.Rewound || l.lineage == meta.Lineage{}:
		return fmt.Errorf("%w: the directory was restored from a backup or to an earlier time, and the remote copy has "+
			"changed since; %s; 'runnel remote rewind' takes the copy itself back", kafka.ErrInvalidConfig, advice)
	case l.lineage.Chain != "" && l.lineage.Chain != head.Chain:
		return fmt.Errorf("%w: the directory was last used with another store or prefix, and may be newer than this "+
			"remote copy; go back to that prefix, or else: %s", kafka.ErrInvalidConfig, advice)
	}
	return nil
}

// isWriterOf reports whether the writer of head has used this very directory. Its lock then shows that the writer has ended.
func (l local) isWriterOf(head *header) bool { return l.descendsFrom(head) && l.isInPlace() }

// isInPlace reports whether the directory is where it was at its last capture. A stored lineage may lack the place.
func (l local) isInPlace() bool {
	return l.lineage.Place == vfs.Place{} || l.place.Matches(l.lineage.Place)
}

// descendsFrom reports whether the writer of head has used this directory, or one that it is a snapshot of.
func (l local) descendsFrom(head *header) bool {
	run := l.lineage.Prepared.Run
	if run == "" { // it may have crashed before its first capture
		return l.hasData() && head.Version == meta.Version{}
	}
	return run == head.Run || run == head.Continues
}

// uncopiedParts are the parts of a directory that a download does not replace.
var uncopiedParts = append([]string{datadir.Quarantine}, datadir.JournalFiles[:]...)

// hasUncopiedParts reports whether the directory has any of uncopiedParts. It also reports true if it cannot tell.
func hasUncopiedParts(dir datadir.Dir) bool {
	return slices.ContainsFunc(uncopiedParts, func(name string) bool {
		_, err := dir.FS.Stat(dir.Join(name))
		return !errors.Is(err, fs.ErrNotExist)
	})
}

// supersede moves the data of a directory to superseded/, which has been vacated. There the data can be opened as a directory of its own.
func supersede(dir datadir.Dir) error {
	text, err := datadir.ReadText(dir.FS, dir.Join(datadir.FileRunnel))
	if err != nil {
		return err
	}
	aside := dir.Join(datadir.Superseded)
	if err := datadir.MkdirAll(dir.FS, aside); err != nil {
		return err
	}
	if err := (datadir.Dir{FS: dir.FS, Path: aside}).ReplaceRunnel(text); err != nil {
		return err
	}
	if err := dir.ReplaceRunnel(datadir.RunnelSuperseded); err != nil {
		return err
	}
	return finishSuperseding(dir)
}

func finishSuperseding(dir datadir.Dir) error {
	aside := dir.Join(datadir.Superseded)
	if err := datadir.MkdirAll(dir.FS, aside); err != nil { // it may have been removed to make room
		return err
	}
	parts := append([]string{datadir.Topics, datadir.Meta}, uncopiedParts...)
	for _, name := range parts {
		if err := dir.FS.Rename(dir.Join(name), path.Join(aside, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := errors.Join(dir.FS.SyncDir(aside), dir.FS.SyncDir(dir.Path)); err != nil {
		return err
	}
	return dir.ReplaceRunnel(datadir.RunnelUnfinished)
}

// rankOf returns the time at which the directory has first been asked for its rank, in seconds since 1970.
func rankOf(o *Options) (int64, error) {
	name := o.Dir.Join(datadir.FileRank)
	text, err := datadir.ReadText(o.Dir.FS, name)
	if err == nil {
		digits, isWhole := strings.CutSuffix(text, "\n")
		if rank, err := strconv.ParseInt(digits, 10, 64); err == nil && isWhole {
			return rank, nil
		}
		err = o.Dir.FS.Remove(name) // a crash has torn it
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	rank := o.Now() / 1000
	if err := datadir.CreateSynced(o.Dir.FS, name, fmt.Appendln(nil, rank)); err != nil {
		return 0, err
	}
	return rank, o.Dir.FS.SyncDir(o.Dir.Path)
}
