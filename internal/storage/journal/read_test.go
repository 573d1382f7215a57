package journal

import (
	"errors"
	"path"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Any bytes, as a file or as the entries of a sync group with the right checksum, give only targets inside the directory,
// and no more bytes than they have. (F16)
func FuzzRead(f *testing.F) {
	const id = 1<<63 | 5
	sealed := func(entries []byte) []byte {
		group := append(make([]byte, headerSize), entries...)
		header{id: id, generation: 1, oldest: 1}.seal(group)
		return group
	}
	segment := appendEntry(nil, Target{Partition: "a-0", TopicID: "id", Number: 3}, vfs.Patch{Pos: 9, Data: []byte("text")})
	f.Add(segment, sealed(segment))
	f.Add(appendEntry(nil, Target{Number: 2}, vfs.Patch{Data: []byte("log")}), make([]byte, 100))
	f.Add(appendEntry(nil, Target{Partition: "../../etc"}, vfs.Patch{Data: []byte("x")}), sealed(nil))
	f.Add(appendEntry(nil, Target{Partition: ".."}, vfs.Patch{Data: []byte("x")}), segment)
	f.Fuzz(func(t *testing.T, entries, raw []byte) {
		fsys := vfs.NewMemory()
		defer fsys.Close()
		dir := datadir.Dir{FS: fsys, Path: "/"}
		kit.Check(t, datadir.CreateSynced(fsys, dir.Join(datadir.JournalFiles[0]), append(sealed(entries), raw...)))
		kit.Check(t, datadir.CreateSynced(fsys, dir.Join(datadir.JournalFiles[1]), raw))

		total := 0
		contents := kit.Must(Read(dir, id))(t)
		for _, target := range contents.Targets() {
			if target.Partition != "" && path.Dir(path.Join("/d/topics", target.Partition)) != "/d/topics" {
				t.Fatalf("the target %q leads outside", target.Partition)
			}
			for _, p := range kit.Must(contents.Patches(target))(t) {
				total += len(p.Data)
				if p.Pos < 0 {
					t.Fatalf("position %d", p.Pos)
				}
			}
		}
		if total > len(entries)+2*len(raw) {
			t.Fatalf("%d bytes", total)
		}
	})
}

// What Settle returns is on the disk: a sync group that a kill has left unsynced becomes durable, and one whose sync has
// failed is left out. (J2, J4)
func TestSettleReturnsWhatAnyCrashLeaves(t *testing.T) {
	first := strings.Repeat("first", 2000) // so that the last sync group has pages of its own
	for name, want := range map[string]string{"killed": first + "last", "failed": first} {
		r, sim := newSimRig(t, 0)
		f := r.newFile("a-0")
		r.write(f, first)
		var image *vfs.Sim
		sim.OnOp(func(op vfs.Op) {
			if name == "killed" && op.Kind == vfs.OpWrite && image == nil {
				image = sim.Crash()
			}
		})
		sim.Inject(vfs.Failing(vfs.OpSync, "", syscall.EIO))
		kit.Eq(t, "the round fails", f.stage("last").Wait(t.Context()) != nil, true)
		sim.Inject(nil)
		if image == nil {
			image = sim.Crash()
		}

		dir := datadir.Dir{FS: image, Path: r.dir.Path}
		settled := kit.Must(Settle(dir, kit.Must(dir.Journal())(t)))(t)
		kit.Eq(t, name+": settled", string(f.restoredFrom(t, settled)) == want, true)
		kit.Eq(t, name+": after a power cut", string(f.restoredFrom(t, contentsOf(t, image.Cut(vfs.Cut{})))) == want, true)
	}
}

// A journal that cannot be synced or read is an error, and never passes for a shorter one. (J7)
func TestSettleReportsEachFailure(t *testing.T) {
	r, sim := newSimRig(t, 0)
	f := r.newFile("a-0")
	for range 5 {
		r.write(f, strings.Repeat("x", bufferSize/2-headerSize-20)) // the third header crosses the end of the buffer
	}
	for fail, failed := 1, true; failed; fail++ {
		image := sim.Crash()
		dir := datadir.Dir{FS: image, Path: r.dir.Path}
		id := kit.Must(dir.Journal())(t)
		calls := 0
		image.Inject(func(vfs.Op) error {
			if calls++; calls == fail {
				return syscall.EIO
			}
			return nil
		})
		contents, err := Settle(dir, id)
		var patches []vfs.Patch
		if err == nil {
			patches, err = contents.Patches(f.target)
		}
		failed = calls >= fail
		if !errors.Is(err, syscall.EIO) && string(f.restored(patches)) != string(f.data) {
			t.Fatalf("operation %d has failed, and bytes are missing: %v", fail, err)
		}
	}
}

// Reading and writing back a journal take a small part of its size in memory, and find each byte. (J4, J10)
func TestWriteBackStreamsTheJournal(t *testing.T) {
	const size, each = 24 << 20, 3000
	r := newRig(t, datadir.Dir{FS: vfs.NewMemory(), Path: "/d"}, MaxFileBytes)
	files := []*file{r.newFile("a-0"), r.newFile("a-1")}
	for i := range size / each {
		r.write(files[i%2], strings.Repeat(string(rune('a'+i%26)), each))
	}
	for _, f := range files {
		kit.Check(t, datadir.CreateSynced(r.dir.FS, f.target.Partition, make([]byte, len(f.data))))
	}

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	contents := kit.Must(Settle(r.dir, kit.Must(r.dir.Journal())(t)))(t)
	for _, f := range files {
		kit.Eq(t, "the file has the bytes before", contents.IsIn(f.target, f.target.Partition), false)
		kit.Check(t, contents.WriteBack(f.target, f.target.Partition))
	}
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size/2 {
		t.Errorf("%d bytes were allocated for a journal of %d", allocated, size)
	}
	for _, f := range files {
		kit.Eq(t, "the file", textOf(t, r.dir.FS, f.target.Partition) == string(f.data), true)
		kit.Eq(t, "the file has the bytes afterwards", contents.IsIn(f.target, f.target.Partition), true)
	}
}
