package crash

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/internal/test/storedflows"
	"github.com/runnelmq/runnel/stream"
)

// oldPages names two directories of format 3, "closed" and "killed", whose job tables have pages. The second also has notes in deltas.
// Their first archive has the number firstWithPages.
const (
	oldPages       = "pages"
	firstWithPages = 29
)

func makeOldPagesDirs(t *testing.T, home string) {
	synctest.Test(t, func(t *testing.T) {
		closed := filepath.Join(home, "closed")
		kit.Check(t, os.Mkdir(home, 0o755))
		eng := openAt(t, closed, stream.Options{MinFree: -1})
		storedflows.FillPages(t, eng)
		kit.Check(t, eng.Close())

		eng = openAt(t, closed, stream.Options{MinFree: -1})
		defer func() { kit.Check(t, eng.Close()) }()
		storedflows.FillYoungNotes(t, eng)
		kit.Check(t, livedir.Copy(filepath.Join(home, "killed"), closed))
	})
}

func openOldPages(t *testing.T, home string) {
	for _, how := range []string{"closed", "killed"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Minute)
				dir := filepath.Join(home, how)
				kit.Eq(t, "F18: format", formatIn(kit.Must(os.ReadFile(filepath.Join(dir, datadir.FileRunnel)))(t)), "runnel 3")
				eng := openAt(t, dir, stream.Options{ReadOnly: true})
				store := storeOf(t, eng)
				kit.Check(t, eng.Close())
				storedflows.WantForms(t, store, how == "killed")

				eng = openAt(t, dir, stream.Options{MinFree: -1})
				defer func() { kit.Check(t, eng.Close()) }()
				storedflows.CheckPages(t, eng)
			})
		})
	}
}

// formatIn returns the first line of the file RUNNEL.
func formatIn(file []byte) string {
	line, _, _ := strings.Cut(string(file), "\n")
	return line
}

func storeOf(t *testing.T, eng *stream.Engine) meta.Contents {
	return kit.Must(internals.Broker(eng).Injection.Store().Contents())(t)
}

// A directory of release 8 keeps all its jobs through a crash at any operation of the checkpoint that writes its first pages. No image
// has a page under the old number. (F15, F18)
func TestCrashesInTheFirstPagesOfAnOldDirectory(t *testing.T) {
	const addedJobs = 40 // the samples have too few jobs for a page
	home := t.TempDir()
	kit.Check(t, unpack(filepath.Join(oldDirs, "v25-bounds"+archiveExt), home))
	for _, sample := range []string{"closed", oldJobTable} { // the second has crashed with deltas
		t.Run(sample, func(t *testing.T) {
			disk := loadDir(t, filepath.Join(home, sample))
			old := viewOldQueue(t, disk)
			eng := openAt(t, engineDir, *internals.OnFS(disk, stream.Options{MinFree: -1}))
			for n := range addedJobs {
				produceOldJobs(t, eng, oldJob(0, "", fmt.Sprint("added ", n)))
			}
			before := viewOldQueue(t, disk.Cut(vfs.Cut{}))
			kit.Eq(t, "jobs before the checkpoint", len(before.jobs), len(old.jobs)+addedJobs)
			kit.Eq(t, "format 3 before the checkpoint", before.isRaised, false)

			var images []*image
			r := kit.Rand(t)
			disk.OnOp(func(op vfs.Op) {
				for _, keep := range kit.Size([]float64{keepRandom}, []float64{0, keepRandom, keepKilled}) {
					images = append(images, newImage(disk, keep, r, 0, op.String()))
				}
			})
			internals.Broker(eng).Injection.Store().RaiseFormat() // as after an earlier checkpoint that has had a use for pages
			listOldJobs(t, eng)                                   // the queue reads the records
			kit.Check(t, eng.Close())
			disk.OnOp(nil)

			withPages := 0
			for _, im := range images {
				t.Run(im.place, func(t *testing.T) {
					crashed := viewOldQueue(t, im.disk)
					kit.Eq(t, "F15: jobs, read only", crashed.jobs, before.jobs)
					if crashed.hasPages {
						withPages++
						kit.Eq(t, "F18: format 3", crashed.isRaised, true)
					}
					eng := openAt(t, engineDir, *internals.OnFS(im.disk, stream.Options{MinFree: -1}))
					jobs := listOldJobs(t, eng)
					kit.Check(t, eng.Close())
					kit.Eq(t, "F15: jobs", jobs, before.jobs)
					kit.Eq(t, "F15: after the next checkpoint", viewOldQueue(t, im.disk).jobs, before.jobs)
				})
			}
			if withPages == 0 || withPages == len(images) {
				t.Errorf("%d of %d images have pages", withPages, len(images))
			}
		})
	}
}

// oldQueueView is what a read-only engine sees of the queue oldTasks.
type oldQueueView struct {
	jobs               []string
	hasPages, isRaised bool
}

func viewOldQueue(t *testing.T, disk *vfs.Sim) oldQueueView {
	eng := openAt(t, engineDir, *internals.OnFS(disk, stream.Options{ReadOnly: true}))
	defer func() { kit.Check(t, eng.Close()) }()
	return oldQueueView{
		hasPages: len(storedflows.CountPages(storeOf(t, eng), oldTasks)) > 0,
		isRaised: formatIn(kit.Must(readWhole(disk, path.Join(engineDir, datadir.FileRunnel)))(t)) == "runnel 3",
		jobs:     listOldJobs(t, eng),
	}
}

// loadDir returns a simulated disk that has a durable copy of dir at engineDir.
func loadDir(t *testing.T, dir string) *vfs.Sim {
	disk, from := vfs.NewSim(1), os.DirFS(dir)
	kit.Check(t, fs.WalkDir(from, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return disk.Mkdir(path.Join(engineDir, name))
		}
		return writeWhole(disk, path.Join(engineDir, name), kit.Must(fs.ReadFile(from, name))(t))
	}))
	return disk.Cut(vfs.Cut{Keep: 1})
}
