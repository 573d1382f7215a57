package broker

import (
	"errors"
	"log/slog"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The format of meta/ rises only together with the directory's version: a release that knows the version in RUNNEL can
// read the whole directory. Each version has one line here; a line of a version that has been released stays as it is.
func TestPebbleFormatRisesWithTheVersion(t *testing.T) {
	formats := map[string]uint64{
		"runnel 1\n": 24,
		"runnel 3\n": 24,
	}
	for _, line := range []string{datadir.FormatLine, datadir.RaisedFormatLine} {
		if want := formats[line]; uint64(meta.PebbleFormat) != want {
			t.Errorf("directories of %q have pebble's format %d, PebbleFormat is %d: raise the version in RUNNEL too",
				line, want, uint64(meta.PebbleFormat))
		}
	}
}

// A read-only Open also reports a store that a newer pebble has written.
func TestReadOnlyStoreOfANewerPebble(t *testing.T) {
	sim := vfs.NewSim(1)
	kit.Check(t, open(t, sim).Close())
	dir := path.Join(root, datadir.Meta)
	infos, err := sim.List(dir)
	kit.Check(t, err)
	for _, i := range infos {
		if strings.HasPrefix(i.Name, "marker.format-version.") {
			kit.Check(t, sim.Rename(path.Join(dir, i.Name), path.Join(dir, "marker.format-version.000999.999")))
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

// Open reports missing parts of a directory, and never recreates them over existing data.
func TestDirectoryWithoutItsParts(t *testing.T) {
	build := func(t *testing.T) *vfs.Sim {
		sim := vfs.NewSim(3)
		b := open(t, sim)
		kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
		put(t, b, kafka.TopicPartition{Topic: "a"}, 1)
		kit.Check(t, b.Close())
		return sim
	}
	remove := func(t *testing.T, sim *vfs.Sim, dir string) {
		kit.Check(t, sim.Pebble().RemoveAll(dir))
	}
	t.Run("meta", func(t *testing.T) {
		sim := build(t)
		remove(t, sim, path.Join(root, datadir.Meta))
		if _, err := tryOpen(sim, Events{}); !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatal(err)
		}
	})
	t.Run("what is in meta", func(t *testing.T) {
		sim := build(t)
		remove(t, sim, path.Join(root, datadir.Meta))
		kit.Check(t, sim.Mkdir(path.Join(root, datadir.Meta)))
		if _, err := tryOpen(sim, Events{}); err == nil {
			t.Fatal("opened")
		}
	})
	t.Run("RUNNEL", func(t *testing.T) {
		sim := build(t)
		kit.Check(t, sim.Remove(path.Join(root, datadir.FileRunnel)))
		if _, err := tryOpen(sim, Events{}); !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatal(err)
		}
	})
	t.Run("a later format", func(t *testing.T) {
		sim := build(t)
		f, err := sim.Open(path.Join(root, datadir.FileRunnel), 0)
		kit.Check(t, err)
		_, err = f.WriteAt([]byte("runnel 4"), 0)
		kit.Check(t, err)
		kit.Check(t, f.Close())
		if _, err := tryOpen(sim, Events{}); !errors.Is(err, kafka.ErrUnsupported) {
			t.Fatal(err)
		}
	})
	t.Run("the records", func(t *testing.T) {
		sim := build(t)
		remove(t, sim, path.Join(root, datadir.Topics, "a-0"))
		b := open(t, sim)
		defer b.Close()
		p, err := b.Catalog.Partition(kafka.TopicPartition{Topic: "a"})
		kit.Check(t, err)
		if _, _, _, err := p.Bounds(); !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatal(err)
		}
	})
}
