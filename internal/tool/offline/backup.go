package offline

import (
	"path"

	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/storage/datadir"
)

// checkBackup compares the files of a backup with its list. The survey leaves out files that are not listed: a repair moves them away,
// and a check ignores them.
func (s *survey) checkBackup() error {
	listed, err := backup.Inspect(s.ctx, datadir.Dir{FS: s.FS, Path: s.Dir}, backup.ReadAll)
	if listed == nil {
		return err
	}

	for _, damage := range listed.Damage {
		if path.Dir(damage.File) == s.abs(datadir.Meta) {
			s.loseMeta(damage.File, 0, damage.Reason.Error())
			continue
		}
		s.report(Finding{
			Damage: true, File: damage.File, Problem: damage.Reason.Error(),
			Action: "keep what is valid, and make the backup a data directory",
		})
	}

	problem := "not part of the backup, and left out of a restore"
	if s.repairing {
		movedTo, err := listed.Tidy()
		if err != nil {
			return err
		}
		problem = "not part of the backup; moved to " + s.rel(movedTo)
	} else {
		s.FS = listed.View()
	}
	for _, name := range listed.Extra {
		s.report(Finding{File: s.abs(name), Problem: problem})
	}
	return nil
}
