//go:build unix

package offline

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Repair and import write no file that is more open than its original. (H7)
func TestRepairAndImportStayPrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	disk := dataAndBackup(t)
	kit.Check(t, os.Chmod("data", 0o755))
	syscall.Umask(0o022)
	wantPrivate := func(patterns ...string) {
		t.Helper()
		for _, pattern := range patterns {
			names := kit.Must(filepath.Glob(pattern))(t)
			kit.Eq(t, pattern+" exists", len(names) > 0, true)
			for _, name := range names {
				if mode := kit.Must(os.Stat(name))(t).Mode(); mode&0o077 != 0 {
					t.Errorf("%s has mode %v", name, mode)
				}
			}
		}
	}

	sources := kit.Must(FindSources(disk, []string{"data/topics"}))(t)
	o := ImportOptions{FS: disk, Dir: "imported", From: disk, Report: func(Imported) {}}
	kit.Check(t, Import(t.Context(), o, sources))
	wantPrivate("imported", "imported/topics/a-0", "imported/topics/a-0/*")

	flipByte(t, "data"+backupSegment, 30)
	summary := kit.Must(Repair(t.Context(), Options{FS: disk, Dir: "data", Report: func(Finding) {}}))(t)
	wantPrivate(summary.Kept, "data/topics/a-0/*", "data/meta", "data/meta/*", "data/RUNNEL")
}
