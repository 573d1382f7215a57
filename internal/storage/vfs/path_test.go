package vfs

import (
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The volume of a Windows path survives package path.
func TestWindowsName(t *testing.T) {
	for given, want := range map[string]string{
		`C:\data`:                   `C:/data/meta`,
		`data\x`:                    `data/x/meta`,
		`\\server\share`:            `\\server\share/meta`,
		`\\server\share\a\b`:        `\\server\share/a/b/meta`,
		`//server/share/a`:          `\\server\share/a/meta`,
		`\\?\C:\data`:               `C:/data/meta`,
		`\\.\C:\data`:               `C:/data/meta`,
		`\\?\UNC\server\share\data`: `\\server\share/data/meta`,
		`\\?\Volume{1b3b}\data`:     `\\.\Volume{1b3b}/data/meta`,
	} {
		kit.Eq(t, given, path.Join(windowsName(given), "meta"), want)
	}
}
