package offline

import (
	"path"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// keepPrivate makes a new file or directory, and all in it, as private as p. That fails only on a file system
// without permissions.
func keepPrivate(fsys vfs.FS, name string, p vfs.Privacy) { _ = vfs.RestrictTree(fsys, name, p) }

// privacyWithin combines the privacy of a file or directory with that of the entries in it.
func privacyWithin(fsys vfs.FS, name string) vfs.Privacy {
	p := vfs.PrivacyOf(fsys, name)
	infos, _ := fsys.List(name)
	for _, entry := range infos {
		p = p.And(vfs.PrivacyOf(fsys, path.Join(name, entry.Name)))
	}
	return p
}

// keepStagedPrivate makes the new files below root as private as the files that their contents come from.
func (s *survey) keepStagedPrivate(root string) {
	ofAll := vfs.PrivacyOf(s.FS, s.Dir)
	ofQuarantine := privacyWithin(s.FS, s.abs(datadir.Quarantine))
	ofSources := map[string]vfs.Privacy{}
	for _, name := range s.moves {
		source := name
		if path.Dir(path.Dir(name)) == datadir.Topics { // a partition's new file may take bytes of any old one
			source = path.Dir(name)
		}
		p, known := ofSources[source]
		if !known {
			p = privacyWithin(s.FS, s.abs(source))
			if there, _ := exists(s.FS, s.abs(source)); !there { // a recovered topic
				p = ofQuarantine
			}
			ofSources[source] = p
		}
		keepPrivate(s.FS, path.Join(root, name), p.And(ofAll))
	}
}

// privacy returns how private the files of a partition to import are.
func (l sourceLog) privacy(fsys vfs.FS) vfs.Privacy {
	return privacyWithin(fsys, l.dir).And(vfs.PrivacyOf(fsys, path.Dir(l.dir)))
}
