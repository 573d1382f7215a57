package journal

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// rig is a journal in a new directory.
type rig struct {
	*testing.T
	*Journal
	dir     datadir.Dir
	filling int // calls of Options.Filling
}

func newRig(t *testing.T, dir datadir.Dir, fileBytes int64) *rig {
	r := &rig{T: t, dir: dir}
	kit.Check(t, datadir.MkdirAll(dir.FS, dir.Path))
	kit.Must(dir.EnsureRunnel())(t)
	r.Journal = New(Options{
		Dir: dir, Logger: slog.New(slog.DiscardHandler), Filling: func() { r.filling++ }, FileBytes: fileBytes,
	}, false)
	t.Cleanup(r.Close)
	return r
}

func newSimRig(t *testing.T, fileBytes int64) (*rig, *vfs.Sim) {
	sim := vfs.NewSim(1)
	return newRig(t, datadir.Dir{FS: sim, Path: "/d"}, fileBytes), sim
}

// file is a target that exists only in memory.
type file struct {
	*Writer
	target  Target
	data    []byte // all that is staged
	durable int64  // as the journal has reported it
	synced  int64
}

func (r *rig) newFile(partition string) *file {
	f := &file{target: Target{Partition: partition, TopicID: "id", Number: 7}}
	f.Writer = r.NewWriter(func(mark int64) { f.durable = mark })
	return f
}

// stage appends text, unless the journal refuses.
func (f *file) stage(text string) *SyncGroup {
	pos := int64(len(f.data))
	group := f.Stage(f.target, vfs.Patch{Pos: pos, Data: []byte(text)}, pos+int64(len(text)))
	if group != nil {
		f.data = append(f.data, text...)
	}
	return group
}

func (f *file) sync() {
	f.synced = int64(len(f.data))
	f.Synced(f.synced)
}

// write stages text and waits for its sync group.
func (r *rig) write(f *file, text string) {
	r.Helper()
	group := f.stage(text)
	if group == nil {
		r.Fatal("the journal refuses")
	}
	kit.Check(r, group.Wait(context.Background()))
}

// contentsOf reads the journal that a disk's RUNNEL names.
func contentsOf(t *testing.T, disk vfs.FS) Contents {
	t.Helper()
	dir := datadir.Dir{FS: disk, Path: "/d"}
	id := kit.Must(dir.Journal())(t)
	if id == 0 {
		return Contents{}
	}
	return kit.Must(Read(dir, id))(t)
}

// restored returns the file's synced bytes with the patches on top.
func (f *file) restored(patches []vfs.Patch) []byte {
	data := bytes.Clone(f.data[:f.synced])
	for _, p := range patches {
		data = append(data, make([]byte, max(p.End()-int64(len(data)), 0))...)
		copy(data[p.Pos:], p.Data)
	}
	return data
}

func (f *file) restoredFrom(t *testing.T, c Contents) []byte {
	return f.restored(kit.Must(c.Patches(f.target))(t))
}

func (r *rig) format() string {
	text := kit.Must(datadir.ReadText(r.dir.FS, r.dir.Join(datadir.FileRunnel)))(r)
	line, _, _ := strings.Cut(text, "\n")
	return line
}

// After a power cut at any operation, each file has what was acknowledged, from its own syncs and the journal. No torn
// sync group or half overwritten file passes for damage, and the files stay small. (J1, J3, J10)
func TestEveryCutKeepsWhatWasAcknowledged(t *testing.T) {
	const fileBytes = 8 << 10
	random := kit.Rand(t)
	r, sim := newSimRig(t, fileBytes)
	files := []*file{r.newFile("a-0"), r.newFile("a-1"), r.newFile("b-0")}
	var images []*vfs.Sim
	sim.OnOp(func(vfs.Op) { images = append(images, sim.Cut(vfs.Cut{Seed: random.Uint64(), Keep: -1})) })

	refused := 0
	for range kit.Rounds(400, 5000) {
		var group *SyncGroup
		before := map[*file]int64{}
		for _, f := range files {
			before[f] = max(f.durable, f.synced)
			if random.IntN(2) == 0 {
				continue
			}
			if staged := f.stage(strings.Repeat(string(rune('a'+random.IntN(26))), 1+random.IntN(700))); staged != nil {
				group = staged
			} else {
				refused++
			}
		}
		if group != nil {
			kit.Check(t, group.Wait(t.Context()))
		}

		for _, image := range images {
			contents := contentsOf(t, image)
			kit.Eq(t, "damage", len(contents.Damage), 0)
			for _, f := range files {
				got := f.restoredFrom(t, contents)
				if int64(len(got)) < before[f] || !bytes.HasPrefix(f.data, got) {
					t.Fatalf("%s has %d bytes or wrong ones; %d were acknowledged", f.target.Partition, len(got), before[f])
				}
			}
		}
		images = nil
		if random.IntN(4) == 0 {
			files[random.IntN(len(files))].sync()
		}
	}

	sim.OnOp(nil)
	if generation := r.mu.generations[r.mu.current].number; generation < 5 || refused == 0 || r.filling == 0 {
		t.Errorf("%d generations, %d refusals, %d calls of Filling", generation, refused, r.filling)
	}
	for _, name := range datadir.JournalFiles {
		if size := kit.Must(sim.Stat(r.dir.Join(name)))(t).Size; size > 3*fileBytes {
			t.Errorf("%s has %d bytes", name, size)
		}
	}
}

// RUNNEL names the journal from its first sync group on. Close removes it only if no file needs it. (J3, J9)
func TestFormatFollowsTheNeed(t *testing.T) {
	for synced, want := range map[bool]string{true: "runnel 1", false: "runnel 2"} {
		r, sim := newSimRig(t, 0)
		kit.Eq(t, "before the first round", r.format(), "runnel 1")
		f := r.newFile("a-0")
		r.write(f, "text")
		kit.Eq(t, "after it", r.format(), "runnel 2")
		if synced {
			f.sync()
		}
		r.Close()
		kit.Eq(t, "after Close", r.format(), want)
		_, err := sim.Stat(r.dir.Join(datadir.JournalFiles[0]))
		kit.Eq(t, "the file is gone", err != nil, synced)
	}
}

// A failed sync group fails the next one too, and its bytes are kept for their file. The journal returns once all files are
// synced and some time has passed. (J5, J6)
func TestFailedJournalRefusesAndReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, sim := newSimRig(t, 0)
		f, other := r.newFile("a-0"), r.newFile("a-1")
		r.write(f, "one ")
		var next *SyncGroup
		sim.Inject(func(op vfs.Op) error {
			if op.Kind != vfs.OpSync {
				return nil
			}
			next = other.stage("meanwhile")
			return syscall.EIO
		})
		failed := f.stage("two")
		kit.Eq(t, "the round fails", errors.Is(failed.Wait(t.Context()), syscall.EIO), true)
		sim.Inject(nil)
		kit.Eq(t, "so does the next", next.Wait(t.Context()) != nil, true)
		kit.Eq(t, "durable", []int64{f.durable, other.durable}, []int64{4, 0})
		kit.Eq(t, "kept", string(f.restored(kit.Must(f.Staged(f.target))(t))), "one two")

		f.sync()
		time.Sleep(2 * retryAfter)
		r.Tidy()
		kit.Eq(t, "refuses while a file needs it", f.stage("three") == nil, true)
		other.sync()
		r.Tidy()
		kit.Eq(t, "format", r.format(), "runnel 1")
		r.write(f, " three")
		kit.Eq(t, "restored", string(f.restoredFrom(t, contentsOf(t, sim.Cut(vfs.Cut{})))), "one two three")
	})
}

// A flipped bit before the last sync group is reported with its position, and costs only its sync group. (J7)
func TestDamageIsToldFromATornEnd(t *testing.T) {
	r, sim := newSimRig(t, 0)
	f := r.newFile("a-0")
	var starts []int64
	for _, text := range []string{"first", "second", "third"} {
		starts = append(starts, r.mu.generations[0].end)
		r.write(f, text)
	}
	for pos := range r.mu.generations[0].end {
		image := sim.Crash()
		kit.Check(t, image.FlipBit(r.dir.Join(datadir.JournalFiles[0]), pos))
		contents := contentsOf(t, image)
		var places []int64
		for _, d := range contents.Damage {
			places = append(places, d.Pos)
		}
		got := strings.ReplaceAll(string(f.restoredFrom(t, contents)), "\x00", "")
		switch {
		case pos < starts[1]:
			kit.Eq(t, "damage", places, starts[:1])
			kit.Eq(t, "the rest", got, "secondthird")
		case pos < starts[2]:
			kit.Eq(t, "damage", places, starts[1:2])
			kit.Eq(t, "the rest", got, "firstthird")
		default:
			kit.Eq(t, "damage", places, nil)
			kit.Eq(t, "the rest", got, "firstsecond")
		}
	}

	id := kit.Must(r.dir.Journal())(t)
	for bit := range 64 {
		contents := kit.Must(Read(r.dir, id^1<<bit))(t)
		kit.Eq(t, "with a damaged id in RUNNEL", string(f.restoredFrom(t, contents)), "firstsecondthird")
	}
	foreign := kit.Must(Read(r.dir, id^0x11))(t)
	kit.Eq(t, "patches and reports of another journal", []int{len(foreign.Targets()), len(foreign.Damage)}, []int{0, 1})

	image := sim.Crash()
	kit.Check(t, image.Remove(r.dir.Join(datadir.JournalFiles[0])))
	kit.Eq(t, "reports of a missing file", len(contentsOf(t, image).Damage), 1)
}

// A caller whose context ends leaves a sync group that hangs. The sync group goes on, and Close waits for it.
func TestWaitEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := newSimRig(t, 0)
		f := r.newFile("a-0")
		r.turn <- struct{}{}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		kit.Eq(t, "timed out", errors.Is(f.stage("text").Wait(ctx), context.DeadlineExceeded), true)
		<-r.turn
		r.Close()
		kit.Eq(t, "durable", f.durable, 4)
	})
}

// The journal is used while several files are waited for, and left when one remains. (J10)
func TestOwnSyncUntilFilesOverlap(t *testing.T) {
	r, _ := newSimRig(t, 0)
	a, b := r.newFile("a-0"), r.newFile("a-1")
	for _, f := range []*file{a, b, a} {
		kit.Eq(t, "one after the other", f.BeginOwnSync(), true)
		f.EndOwnSync()
	}
	for range 2 {
		kit.Eq(t, "two callers of one file", a.BeginOwnSync(), true)
	}
	kit.Eq(t, "another file meanwhile", b.BeginOwnSync(), false)
	a.EndOwnSync()
	a.EndOwnSync()
	groups := 0
	for ; !b.BeginOwnSync() && groups < 100; groups++ {
		r.write(b, "text")
	}
	kit.Eq(t, "rounds of the remaining file", groups, fullPatience+1)
}

// One file uses the journal once a crowd has waited for it, and for as long as half of that remains. (J10)
func TestCrowdOfOneFileUsesTheJournal(t *testing.T) {
	r, _ := newSimRig(t, 0)
	f := r.newFile("a-0")
	f.NoteOwnSync(crowdCallers-1, 100)
	f.NoteOwnSync(crowdCallers, crowdCallers*crowdBytes+1)
	kit.Eq(t, "own sync after fewer callers or larger records", f.BeginOwnSync(), true)
	f.EndOwnSync()
	f.NoteOwnSync(crowdCallers, crowdCallers*crowdBytes)
	kit.Eq(t, "own sync after a crowd", f.BeginOwnSync(), false)

	staysInUse := func(callers, bytes int) bool {
		r.mu.sharing.patience = fullPatience
		for range fullPatience + 1 {
			group := f.stage(strings.Repeat("x", bytes))
			for range callers - 1 {
				group.Join()
			}
			kit.Check(t, group.Wait(t.Context()))
		}
		return r.mu.sharing.patience > 0
	}
	kit.Eq(t, "the journal for half a crowd", staysInUse(crowdCallers/2, crowdCallers*crowdBytes-100), true)
	kit.Eq(t, "the journal for fewer callers", staysInUse(crowdCallers/2-1, 100), false)
	kit.Eq(t, "the journal for larger records", staysInUse(crowdCallers/2, crowdCallers*crowdBytes), false)
}

// The leader of many callers sleeps until those of the previous sync group have run, and at most for the time of two syncs.
func TestLeaderWaitsForWokenCallers(t *testing.T) {
	const syncTime = 4 * time.Millisecond
	for _, c := range []struct {
		name       string
		callers    int32
		late, want time.Duration
	}{
		{"many callers", gather.Many, syncTime / 2, syncTime / 2},
		{"one is very late", gather.Many, time.Hour, 2 * syncTime},
		{"few callers", gather.Many - 1, syncTime / 2, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, _ := newSimRig(t, 0)
			f := r.newFile("a-0")
			r.write(f, "first")
			r.recent.add(c.callers, syncTime)
			previous := r.previous
			previous.waiting.Add(1) // stands for a caller that does not get a processor
			defer time.AfterFunc(c.late, previous.leave).Stop()

			began := time.Now()
			r.write(f, "second")
			kit.Eq(t, "the wait with "+c.name, time.Since(began), c.want)
		})
	}
}

// On a quick disk, the leader waits longer than two syncs for a commit if the previous sync group has had one.
func TestLeaderWaitsForTheNextCommit(t *testing.T) {
	const syncTime = commitWait / 10
	for hadCommit, want := range map[bool]time.Duration{false: 2 * syncTime, true: commitWait} {
		synctest.Test(t, func(t *testing.T) {
			r, _ := newSimRig(t, 0)
			f := r.newFile("a-0")
			r.write(f, "first")
			r.recent.add(gather.Many, syncTime)
			r.previous.hasStore.Store(hadCommit)
			r.Announce(1)

			began := time.Now()
			r.write(f, "second")
			kit.Eq(t, "the wait", time.Since(began), want)
		})
	}
}

// The journal keeps out the users that any of its targets keeps out, and RUNNEL keeps its permissions.
func TestJournalIsAsPrivateAsItsTargets(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no such permissions")
	}
	disk := vfs.NewDisk()
	defer disk.Close()
	r := newRig(t, datadir.Dir{FS: disk, Path: t.TempDir()}, 0)
	defer r.Close()
	kit.Check(t, os.Chmod(r.dir.Join(datadir.FileRunnel), 0o600))
	f := r.newFile("a-0")
	r.write(f, "public")
	r.Protect(vfs.OwnerOnly)
	r.write(f, "private")
	for _, name := range append(datadir.JournalFiles[:], datadir.FileRunnel) {
		info := kit.Must(os.Stat(filepath.Join(r.dir.Path, name)))(t)
		kit.Eq(t, name, info.Mode().Perm()&0o077, 0)
	}
}
