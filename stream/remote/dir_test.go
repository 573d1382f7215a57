package remote

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

const simRoot = "store"

// A power cut at any step leaves the object whole or missing, and one after Create leaves it whole. That also holds if
// one operation fails and the caller repeats the call, as an engine does.
func TestDirSurvivesEveryCut(t *testing.T) {
	random := kit.Rand(t)
	data := bytes.Repeat([]byte("0123456789"), 200)
	for failing, failed := 0, true; failed; failing++ {
		failed = failing == 0
		disk := vfs.NewSim(random.Uint64())
		disk.Inject(func(op vfs.Op) error {
			if op.N != failing || failed {
				return nil
			}
			failed = true
			return errors.New("injected")
		})
		var images []*vfs.Sim
		disk.OnOp(func(vfs.Op) { images = append(images, disk.Cut(vfs.Cut{Seed: random.Uint64(), Keep: -1})) })
		store := newDir(disk, simRoot)
		if store.Create(t.Context(), "data/1/2", data) != nil {
			if err := store.Create(t.Context(), "data/1/2", data); !errors.Is(err, fs.ErrExist) {
				kit.Check(t, err)
			}
		}
		for _, image := range images {
			got, err := newDir(image, simRoot).Get(t.Context(), "data/1/2")
			if !errors.Is(err, fs.ErrNotExist) && !bytes.Equal(got, data) {
				t.Fatalf("operation %d failed, and a cut left %d other bytes: %v", failing, len(got), err)
			}
		}
		kit.Eq(t, "objects after a cut", names(t, newDir(disk.Cut(vfs.Cut{}), simRoot)), []string{"data/1/2"})

		if store.Delete(t.Context(), "data/1/2") != nil {
			kit.Check(t, store.Delete(t.Context(), "data/1/2"))
		}
		kit.Eq(t, "objects after Delete and a cut", names(t, newDir(disk.Cut(vfs.Cut{}), simRoot)), nil)
	}
}

func TestDirRemovesOldTemporaryFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		store := newDir(disk, simRoot)
		kit.Check(t, store.Create(t.Context(), "a", nil))
		temps := store.root + "/" + tempDir
		kit.Check(t, store.writeTemp(temps+"/old", []byte("x")))
		time.Sleep(tempLifetime)
		kit.Check(t, store.writeTemp(temps+"/young", []byte("x")))
		time.Sleep(time.Minute)
		kit.Eq(t, "objects", names(t, store), []string{"a"})

		kit.Check(t, store.Create(t.Context(), "b", []byte("x")))
		left := kit.Must(disk.List(temps))(t)
		if len(left) != 1 || left[0].Name != "young" {
			t.Errorf("the temporary files are %v, want only the young one", left)
		}
	})
}

func TestDirCreatesPrivateFiles(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no such permissions")
	}
	outer := filepath.Join(t.TempDir(), "new")
	store := Dir(filepath.Join(outer, "store"))
	kit.Eq(t, "objects", names(t, store), nil)
	kit.Check(t, store.Delete(t.Context(), "a/b"))
	_, err := os.Stat(outer)
	kit.Says(t, err, fs.ErrNotExist, "")

	kit.Check(t, store.Create(t.Context(), "a/b", []byte("secret")))
	kit.Check(t, filepath.Walk(outer, func(name string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode()&0o077 != 0 {
			t.Errorf("%s has the mode %v", name, info.Mode())
		}
		return err
	}))
}

// An unmounted disk must not look like an empty store, or get a second one on its mount point.
func TestDirNoticesThatItHasDisappeared(t *testing.T) {
	root := filepath.Join(t.TempDir(), "store")
	store := Dir(root)
	kit.Check(t, store.Create(t.Context(), "a", nil))
	kit.Check(t, os.Rename(root, root+"-away"))
	_, err := store.Get(t.Context(), "a")
	kit.Says(t, err, kafka.ErrStorage, "has disappeared")
	kit.Eq(t, "matches ErrNotExist", errors.Is(err, fs.ErrNotExist), false)
	kit.Says(t, store.Create(t.Context(), "b", nil), kafka.ErrStorage, "has disappeared")

	kit.Check(t, os.Rename(root+"-away", root))
	kit.Eq(t, "objects", names(t, store), []string{"a"})
}

// The same holds if the store's path is the mount point, which stays as an empty directory.
func TestDirNoticesAnEmptyMountPoint(t *testing.T) {
	root := filepath.Join(t.TempDir(), "store")
	store := Dir(root)
	kit.Check(t, store.Create(t.Context(), "a/1", nil))
	kit.Check(t, os.Rename(root, root+"-away"))
	kit.Check(t, os.Mkdir(root, 0o700))
	kit.Says(t, store.Create(t.Context(), "a/2", nil), kafka.ErrStorage, "has disappeared")
	_, err := store.Get(t.Context(), "a/1")
	kit.Says(t, err, kafka.ErrStorage, "has disappeared")

	kit.Check(t, os.Remove(root))
	kit.Check(t, os.Rename(root+"-away", root))
	kit.Check(t, os.Remove(filepath.Join(root, tempDir))) // as a cleaner of empty directories would
	kit.Check(t, store.Create(t.Context(), "a/3", nil))
	kit.Eq(t, "objects", names(t, store), []string{"a/1", "a/3"})
}

func TestDirWithForeignFiles(t *testing.T) {
	root := t.TempDir()
	store := Dir(root)
	kit.Check(t, store.Create(t.Context(), "a/b", nil))
	kit.Check(t, os.WriteFile(filepath.Join(root, "README.txt"), nil, 0o600))
	kit.Check(t, os.WriteFile(filepath.Join(root, "huge"), nil, 0o600))
	kit.Check(t, os.Truncate(filepath.Join(root, "huge"), object.MaxStoredBytes+1))
	kit.Eq(t, "objects", names(t, store), []string{"a/b", "huge"})

	_, err := store.Get(t.Context(), "huge")
	kit.Says(t, err, kafka.ErrCorrupt, "object huge is larger")
	kit.Says(t, store.Create(t.Context(), "a", nil), kafka.ErrInvalidConfig, "is a directory")
	kit.Says(t, Dir(filepath.Join(root, "huge")).Create(t.Context(), "a", nil), kafka.ErrInvalidConfig, "not a directory")
	kit.Says(t, Dir("").Create(t.Context(), "a", nil), kafka.ErrInvalidConfig, "is empty")
}
