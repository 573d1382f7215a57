package broker

import (
	"errors"
	"log/slog"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// The format of meta/ rises only together with the directory's version: a release that knows the version in RUNNEL can
// read the whole directory. Each version has one line here; a line of a version that has been released stays as it is.
func TestPebbleFormatRisesWithTheVersion(t *testing.T) {
	formats := map[string]uint64{
		"runnel 1\n": 24,
	}
	if want := formats[formatLine]; uint64(meta.PebbleFormat) != want {
		t.Fatalf("directories of %q have pebble's format %d, PebbleFormat is %d: raise the version in RUNNEL too",
			formatLine, want, uint64(meta.PebbleFormat))
	}
}

// A read-only Open also reports a store that a newer pebble has written.
func TestReadOnlyStoreOfANewerPebble(t *testing.T) {
	sim := vfs.NewSim(1)
	testkit.Check(t, open(t, sim).Close())
	dir := path.Join(root, dirMeta)
	infos, err := sim.List(dir)
	testkit.Check(t, err)
	for _, i := range infos {
		if strings.HasPrefix(i.Name, "marker.format-version.") {
			testkit.Check(t, sim.Rename(path.Join(dir, i.Name), path.Join(dir, "marker.format-version.000999.999")))
		}
	}
	for _, readOnly := range []bool{true, false} {
		_, err := Open(Options{
			FS: sim, Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Hour, SyncBytes: 1 << 30,
			ReadOnly: readOnly,
		})
		if !errors.Is(err, kafka.ErrUnsupported) || errors.Is(err, kafka.ErrCorrupt) {
			t.Errorf("read only %v: error %v", readOnly, err)
		}
	}
}
