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

// Any content of RUNNEL means "created", "new" or a typed error. A torn file is rewritten if there is no store, and
// what is written reads back (F16).
func FuzzRunnelFile(f *testing.F) {
	const id = "id 4249b135c0cef548d156d238f6af4039\n"
	f.Add([]byte(formatLine+id+metaMade), true)
	f.Add([]byte(formatLine+id+metaNew), false)
	f.Add([]byte("runnel 2\n"+id+metaMade), true)
	f.Add([]byte(formatLine), true)
	f.Add([]byte("runnel"), false)
	f.Add(make([]byte, 64), true)
	f.Add([]byte(strings.Repeat("x", 5000)+metaMade), false)
	f.Fuzz(func(t *testing.T, text []byte, store bool) {
		fs := vfs.NewMemory()
		defer fs.Close()
		o := &Options{FS: fs, Dir: root}
		testkit.Check(t, mkdir(fs, path.Join(root, dirMeta)))
		if store {
			put, err := fs.Create(path.Join(root, dirMeta, "x"), 0)
			testkit.Check(t, err)
			testkit.Check(t, put.Close())
		}
		file, err := fs.Create(path.Join(root, fileRunnel), 0)
		testkit.Check(t, err)
		if len(text) > 0 {
			_, err = file.WriteAt(text, 0)
			testkit.Check(t, err)
		}
		testkit.Check(t, file.Close())

		made, err := o.readRunnel()
		switch {
		case errors.Is(err, kafka.ErrUnsupported):
			if !strings.HasPrefix(string(text), "runnel ") || strings.HasPrefix(string(text), formatLine) {
				t.Fatalf("%q: %v", text, err)
			}
			return
		case errors.Is(err, kafka.ErrCorrupt):
			if !store {
				t.Fatalf("%q with nothing beside it: %v", text, err)
			}
			return
		case err != nil:
			t.Fatalf("%q: %v", text, err)
		case made && !strings.HasPrefix(string(text), formatLine):
			t.Fatalf("%q: made", text)
		case made:
			return
		}

		// The file is new or rewritten: the normal steps follow.
		again, err := o.readRunnel()
		if err != nil || again {
			t.Fatalf("%q, then read again: made %t, error %v", text, again, err)
		}
		testkit.Check(t, o.markMade())
		if made, err := o.readRunnel(); !made || err != nil {
			t.Fatalf("%q, then marked as made: made %t, error %v", text, made, err)
		}
	})
}

// Open reports missing parts of a directory, and never recreates them over existing data.
func TestDirectoryWithoutItsParts(t *testing.T) {
	build := func(t *testing.T) *vfs.Sim {
		sim := vfs.NewSim(3)
		b := open(t, sim)
		testkit.Check(t, b.CreateTopic("a", 1, nil))
		put(t, b, kafka.TopicPartition{Topic: "a"}, 1)
		testkit.Check(t, b.Close())
		return sim
	}
	remove := func(t *testing.T, sim *vfs.Sim, dir string) {
		testkit.Check(t, sim.Pebble().RemoveAll(dir))
	}
	t.Run("meta", func(t *testing.T) {
		sim := build(t)
		remove(t, sim, path.Join(root, dirMeta))
		if _, err := tryOpen(sim, Events{}); !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatal(err)
		}
	})
	t.Run("what is in meta", func(t *testing.T) {
		sim := build(t)
		remove(t, sim, path.Join(root, dirMeta))
		testkit.Check(t, sim.Mkdir(path.Join(root, dirMeta)))
		if _, err := tryOpen(sim, Events{}); err == nil {
			t.Fatal("opened")
		}
	})
	t.Run("RUNNEL", func(t *testing.T) {
		sim := build(t)
		testkit.Check(t, sim.Remove(path.Join(root, fileRunnel)))
		if _, err := tryOpen(sim, Events{}); !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatal(err)
		}
	})
	t.Run("a later format", func(t *testing.T) {
		sim := build(t)
		f, err := sim.Open(path.Join(root, fileRunnel), 0)
		testkit.Check(t, err)
		_, err = f.WriteAt([]byte("runnel 2"), 0)
		testkit.Check(t, err)
		testkit.Check(t, f.Close())
		if _, err := tryOpen(sim, Events{}); !errors.Is(err, kafka.ErrUnsupported) {
			t.Fatal(err)
		}
	})
	t.Run("the records", func(t *testing.T) {
		sim := build(t)
		remove(t, sim, path.Join(root, dirTopics, "a-0"))
		b := open(t, sim)
		defer b.Close()
		p, err := b.Partition(kafka.TopicPartition{Topic: "a"})
		testkit.Check(t, err)
		if _, _, _, err := p.Bounds(); !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatal(err)
		}
	})
}
