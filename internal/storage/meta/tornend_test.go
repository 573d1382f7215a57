package meta

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// commitValues commits n values of this size one by one, and returns them.
func commitValues(t *testing.T, s *Store, n, size int) (values [][]byte) {
	for i := range n {
		value := append(fmt.Appendf(nil, "value %d;", i), bytes.Repeat([]byte{'x'}, size)...)
		kit.Check(t, s.set(nameKey(fmt.Sprint(i)), value, true))
		values = append(values, value)
	}
	return values
}

func filesOf(t *testing.T, fsys vfs.FS) map[string][]byte {
	files := map[string][]byte{}
	for _, info := range kit.Must(fsys.List(dir))(t) {
		files[info.Name] = kit.Must((&Store{o: Options{FS: fsys, Dir: dir}}).readFile(info.Name))(t)
	}
	return files
}

// flipInLog flips a bit at the start of a value in the newest log, and returns that file's name.
func flipInLog(t *testing.T, fsys vfs.FS, value []byte) string {
	name, _ := newestLog(kit.Must(fsys.Pebble().List(dir))(t))
	pos := bytes.Index(filesOf(t, fsys)[name], value[:bytes.IndexByte(value, ';')+1])
	flipAt(t, fsys, name, pos)
	return name
}

func flipAt(t *testing.T, fsys vfs.FS, name string, pos int) {
	f := kit.Must(fsys.Open(path.Join(dir, name), 0))(t)
	kit.Must(f.WriteAt([]byte{filesOf(t, fsys)[name][pos] ^ 1}, int64(pos)))(t)
	kit.Check(t, f.Close())
}

// requireRefused checks that Open names the damaged file, and leaves all files for a repair.
func requireRefused(t *testing.T, fsys vfs.FS, name string) {
	t.Helper()
	before := filesOf(t, fsys)
	s, err := Open(Options{FS: fsys, Dir: dir, CacheID: fsys.CacheID(dir)})
	if err == nil {
		kit.Check(t, s.Close())
	}
	var damage *kafka.CorruptError
	if !errors.As(err, &damage) || damage.File != path.Join(dir, name) {
		t.Fatalf("Open with damage in %s: %v", name, err)
	}
	after := filesOf(t, fsys)
	delete(before, "LOCK")
	delete(after, "LOCK")
	kit.Eq(t, "the files", after, before)
}

// A flipped bit in any commit but the last is reported, after a power cut too, whatever the size of the commits. A
// repair then gets all others. (F7)
func TestDamageInTheLogIsNoTornEnd(t *testing.T) {
	for _, size := range []int{10, 50 << 10} {
		s := newJournalledStore(t)
		sim := s.sim
		values := commitValues(t, s.Store, 6, size)
		for _, value := range values[:len(values)-1] {
			for _, image := range []*vfs.Sim{sim.Crash(), sim.Cut(vfs.Cut{})} {
				requireRefused(t, image, flipInLog(t, image, value))
				contents, found := Salvage(filesOf(t, image), image.CacheID(dir))
				kit.Eq(t, "places that Salvage reports", len(found), 1)
				for i, other := range values {
					kept := contents[string(nameKey(fmt.Sprint(i)))] != nil
					kit.Eq(t, fmt.Sprint("Salvage keeps value ", i), kept, !bytes.Equal(other, value))
				}
			}
		}
	}
}

// A power cut can tear the last commit anywhere. The death of a process leaves no valid chunk behind an invalid one, so
// there the same bytes are damage. (F7)
func TestOnlyAPowerCutTearsTheMiddleOfACommit(t *testing.T) {
	running := newJournalledStore(t)
	sim := running.sim
	last := commitValues(t, running.Store, 2, 100<<10)[1]

	killed := sim.Crash()
	requireRefused(t, killed, flipInLog(t, killed, last))
	_, found := Salvage(filesOf(t, killed), killed.CacheID(dir))
	kit.Eq(t, "places that Salvage reports after a kill", len(found), 1)

	cut := sim.Cut(vfs.Cut{})
	flipInLog(t, cut, last)
	_, found = Salvage(filesOf(t, cut), cut.CacheID(dir))
	kit.Eq(t, "places that Salvage reports after a power cut", len(found), 0)
	s := kit.Must(Open(Options{FS: cut, Dir: dir, CacheID: cut.CacheID(dir)}))(t)
	defer s.Close()
	kit.Eq(t, "the commit before is kept", has(t, s, "0"), true)
}

// Damage in any record of the manifest but the last is reported, before pebble removes the tables of later ones. (F7)
func TestDamageInTheManifestIsNoTornEnd(t *testing.T) {
	s := newJournalledStore(t)
	for range 3 {
		commitValues(t, s.Store, 1, 10)
		kit.Check(t, s.current.db.Flush())
	}
	image := s.sim.Crash()
	var name string
	for candidate := range filesOf(t, image) {
		if strings.HasPrefix(candidate, "MANIFEST") {
			name = max(name, candidate)
		}
	}
	chunks := slices.Collect(validChunks(filesOf(t, image)[name], manifestNumber))
	kit.Eq(t, "the manifest has several records", len(chunks) > 3, true)
	for _, c := range chunks[:len(chunks)-1] {
		damaged := image.Crash()
		flipAt(t, damaged, name, c.end-1)
		requireRefused(t, damaged, name)
	}
}

// A power cut while a store is opened again, after a kill or a failed sync, leaves no table with writes that the store
// lacks. Verify would take those for a damaged manifest. (F7)
func TestInterruptedOpenLeavesNoNewerTable(t *testing.T) {
	for _, failedSync := range []bool{false, true} {
		s := newJournalledStore(t)
		var killed *vfs.Sim
		s.sim.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpWrite {
				killed = s.sim.Crash()
			}
		})
		s.failSyncs(".log")
		_, err := s.RaiseIncarnation()
		kit.Eq(t, "the commit fails", err != nil, true)
		s.sim.OnOp(nil)
		if failedSync {
			killed = s.sim.Crash()
		}

		var mu sync.Mutex
		var images []*vfs.Sim
		killed.OnOp(func(vfs.Op) {
			mu.Lock()
			defer mu.Unlock()
			images = append(images, killed.Cut(vfs.Cut{}))
		})
		kit.Check(t, open(t, killed).Close())
		for _, image := range images {
			salvaged, _ := Salvage(filesOf(t, image), "")
			restarted := open(t, image)
			kit.Eq(t, "the files hold more than the store", salvaged.NewerThan(kit.Must(restarted.Contents())(t)), false)
			kit.Check(t, restarted.Close())
		}
	}
}
