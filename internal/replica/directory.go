package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/datadir"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
)

// local is what a locked directory holds. It is zero for a directory without data.
type local struct {
	engine  string // the id in RUNNEL
	lineage meta.Lineage
	// unchanged says that no engine or tool has opened the metadata since the last capture of a run.
	unchanged bool
}

func (l local) hasData() bool { return l.engine != "" }

// inspectDirectory finishes an interrupted move to superseded/, and changes nothing else that holds data.
func inspectDirectory(o *Options) (l local, err error) {
	dir := o.Dir.WithStagedParts()
	text, err := datadir.ReadText(dir.FS, dir.Part(datadir.FileRunnel))
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return l, err
	case text == datadir.RunnelSuperseded:
		return l, finishSuperseding(dir)
	case text == datadir.RunnelUnfinished:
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

// check refuses a directory whose data must neither replace a copy with this head, nor be replaced by it.
func (l local) check(head *header) error {
	const advice = "to keep the directory, give it an empty prefix; to use the remote copy, give that an empty directory"
	switch {
	case !l.hasData() || head.Number == 0:
		return nil
	case l.engine != head.Engine:
		return fmt.Errorf("%w: the store has the remote copy of another engine; %s", kafka.ErrInvalidConfig, advice)
	case l.lineage.Contains(head.Version):
		return nil
	case l.lineage.Rewound || l.lineage == meta.Lineage{}:
		return fmt.Errorf("%w: the directory was restored from a backup or to an earlier time, and the remote copy has "+
			"gone on since; %s", kafka.ErrInvalidConfig, advice)
	case l.lineage.Chain != "" && l.lineage.Chain != head.Chain:
		return fmt.Errorf("%w: the directory was last used with another store or prefix, and may be newer than this "+
			"remote copy; go back to that prefix, or else: %s", kafka.ErrInvalidConfig, advice)
	}
	return nil
}

// isWriterOf reports whether the writer of head has used this directory. Its lock then shows that the writer has ended.
func (l local) isWriterOf(head *header) bool {
	run := l.lineage.Prepared.Run
	if run == "" { // it may have crashed before its first capture
		return l.hasData() && head.Version == meta.Version{}
	}
	return run == head.Run || run == head.Continues
}

// uncopiedParts are the parts of a directory that a download does not replace.
var uncopiedParts = append([]string{datadir.Quarantine}, datadir.JournalFiles[:]...)

// hasUncopiedParts also reports true if it cannot tell.
func hasUncopiedParts(dir datadir.Dir) bool {
	return slices.ContainsFunc(uncopiedParts, func(name string) bool {
		_, err := dir.FS.Stat(dir.Join(name))
		return !errors.Is(err, fs.ErrNotExist)
	})
}

// supersede moves the data of a directory to superseded/, where it can be opened as a directory of its own.
func supersede(dir datadir.Dir) error {
	text, err := datadir.ReadText(dir.FS, dir.Join(datadir.FileRunnel))
	if err != nil {
		return err
	}
	aside := dir.Join(datadir.Superseded)
	if err := vfs.RemoveTree(dir.FS, aside); err != nil {
		return err
	}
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
