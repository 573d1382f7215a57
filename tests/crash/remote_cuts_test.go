package crash

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// A directoryLife takes one directory through all its roles. It begins a copy, is closed and reopened, is cut off while
// another instance goes on, is moved to superseded/, follows as a standby, and takes over. It repeats calls that fail.
type directoryLife struct {
	*site
	disk     *vfs.Sim
	lastNote int64
	mu       struct {
		sync.Mutex
		lifeModel
	}
}

// lifeModel is what must survive.
type lifeModel struct {
	confirmed  []int64
	unsent     int64 // a note that only the directory has; 0: none
	isReplaced bool  // another instance has started
}

func (l *directoryLife) update(change func(m *lifeModel)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.mu.lifeModel)
}

func (l *directoryLife) model() lifeModel {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.lifeModel
}

// retry allows for one fault, and the time of its repair.
func (l *directoryLife) retry(call func() error) {
	l.t.Helper()
	if call() != nil {
		time.Sleep(5 * time.Second)
		kit.Check(l.t, call())
	}
}

func (l *directoryLife) start() *instance { return l.instanceOn(l.disk, stream.Remote{}).start() }

func (l *directoryLife) opened(in *instance) *instance {
	if in.result(remotePatience) != nil {
		return l.start().opensWithin(remotePatience)
	}
	return in
}

// newNote returns the note with which write has succeeded.
func (l *directoryLife) newNote(write func(note int64) error) int64 {
	l.retry(func() error {
		l.lastNote++
		return write(l.lastNote)
	})
	return l.lastNote
}

func (l *directoryLife) confirmTwo(in *instance) {
	for range 2 {
		note := l.newNote(in.confirm)
		l.update(func(m *lifeModel) { m.confirmed = append(m.confirmed, note) })
	}
}

func (l *directoryLife) play() {
	in := l.opened(l.start())
	l.confirmTwo(in)
	_ = in.eng.Close() // the disk may fail

	in = l.opened(l.start())
	l.skipDay()
	l.confirmTwo(in)
	in.view.SetDown(true)
	unsent := l.newNote(in.write)
	l.update(func(m *lifeModel) { m.unsent = unsent })
	if in.eng.Close() == nil {
		l.t.Fatal("R7: Close has not said that the store lacks changes")
	}

	l.update(func(m *lifeModel) { m.isReplaced = true })
	other := l.instance(stream.Remote{}).open()
	l.confirmTwo(other)
	in = l.start()
	l.confirmTwo(other)
	other.close()
	in = l.opened(in)
	l.confirmTwo(in)
	_ = in.eng.Close()
}

// lifeImage is the directory after a crash, and the store at that moment.
type lifeImage struct {
	*image
	lifeModel
	store *memstore.Store
}

func (l *directoryLife) takeImage(keep float64, seed uint64, place string) lifeImage {
	return lifeImage{lifeModel: l.model(), store: l.store.Clone(), image: newImage(l.disk, keep, random(seed, 0), 0, place)}
}

func (im lifeImage) check(t *testing.T, s *site) {
	defer func() {
		if t.Failed() {
			t.Logf("the image is from %s", im.place)
		}
	}()
	im.checkWithoutRemote(t)
	s.store = im.store
	limit := takeoverTime
	if !im.isReplaced && len(im.confirmed) > 0 {
		limit = time.Second // the writer's own directory waits for no lease
	}
	in := s.instanceOn(im.disk, stream.Remote{}).start().opensWithin(limit)
	kit.Check(t, in.confirm(1000))
	have := in.notes()
	requireNotes(t, "the directory", have, im.confirmed)
	kit.Eq(t, "R1: the notes in the store", s.storedNotes(), have)

	if _, err := im.disk.Stat(supersededDir); err == nil {
		kit.Eq(t, "R1: another instance has superseded the directory", im.isReplaced, true)
		have = notesIn(t, im.disk, supersededDir)
	}
	if im.unsent != 0 && !slices.Contains(have, im.unsent) {
		t.Fatalf("R7: the note that only the directory had is gone: %v", have)
	}
}

// checkWithoutRemote checks that the directory has its old data or all that it has downloaded, if it opens at all.
func (im lifeImage) checkWithoutRemote(t *testing.T) {
	eng, err := stream.Open(engineDir, internals.OnFS(im.disk.Crash(), stream.Options{}))
	if err != nil {
		return
	}
	defer func() { kit.Check(t, eng.Close()) }()
	have := readNotes(t, eng)
	if len(have) < len(im.confirmed) && !slices.Contains(have, im.unsent) {
		t.Fatalf("R6: the directory opens with the notes %v, want %v", have, im.confirmed)
	}
}

// After a power cut or a kill at any operation of the disk or the store, the directory opens with all confirmed notes, and its
// copy goes on. What only the directory had is still there, or in superseded/. (R1, R5, R6, R7)
func TestRemoteSurvivesEveryCut(t *testing.T) {
	r := kit.Rand(t)
	var mu sync.Mutex // guards r and images
	var images []lifeImage
	withSite(t, func(t *testing.T, s *site) {
		l := &directoryLife{site: s, disk: newDisk(r.Uint64())}
		cut := func(place string) {
			for _, keep := range []float64{0, keepRandom, keepKilled} {
				mu.Lock()
				seed := r.Uint64()
				mu.Unlock()
				if seed%uint64(kit.OneIn(100, 12)) == 0 {
					im := l.takeImage(keep, seed, place)
					mu.Lock()
					images = append(images, im)
					mu.Unlock()
				}
			}
		}
		l.disk.OnOp(func(op vfs.Op) { cut(fmt.Sprintf("operation %d, %v", op.N, op)) })
		s.store.OnChange(func(c memstore.Change) { cut(fmt.Sprint(c.Op, " ", c.Name)) })
		l.play()
	})
	for _, im := range images {
		withSite(t, im.check)
	}
	t.Logf("%d images", len(images))
}

// The same holds if any one operation of the disk fails, reads included, and the process goes on. (R1, R5, R6, R7)
func TestRemoteSurvivesFailingOperations(t *testing.T) {
	r := kit.Rand(t)
	every := int64(kit.OneIn(200, 12))
	runs := 0
	for at := 1 + r.Int64N(every); ; at += every {
		var ops atomic.Int64
		var im lifeImage
		fault := error(syscall.EIO)
		if chance(r, 0.3) {
			fault = errors.Join(syscall.ENOSPC, vfs.ErrNoSpace)
		}
		passed := t.Run(fmt.Sprint("operation ", at), func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) {
				l := &directoryLife{site: s, disk: newDisk(r.Uint64())}
				l.disk.Inject(func(op vfs.Op) error {
					if ops.Add(1) != at {
						return nil
					}
					t.Logf("%v fails with %v", op, fault)
					return fault
				})
				l.play()
				im = l.takeImage(drawKeep(r), r.Uint64(), "the end")
			})
			withSite(t, im.check)
		})
		runs++
		if !passed || ops.Load() < at {
			t.Logf("%d runs", runs)
			return
		}
	}
}

// If the disk cannot make the records or the metadata of a capture durable, the store does not get them. So after a power
// cut the directory is still the writer's, and has all that the copy has. (R1)
func TestRemoteStaysBehindAFailingDisk(t *testing.T) {
	for _, part := range []string{"/" + datadir.Topics, "/" + datadir.Meta} {
		withSite(t, func(t *testing.T, s *site) {
			writer := s.instance(stream.Remote{})
			writer.options.SyncInterval = time.Hour
			// The records are too large for the journal, so only their segment can make them durable.
			writer.open().writeLarge("large", 1)
			kit.Check(t, writer.waitRemote())
			writer.writeLarge("large", 1)
			before := len(s.store.Objects("increments/"))
			failUnder(writer.disk, part)
			time.Sleep(5 * time.Second)
			kit.Eq(t, "R1: increments while "+part+" fails", len(s.store.Objects("increments/")), before)
			s.requireCopy(s.instanceOn(writer.kill().Cut(vfs.Cut{}), stream.Remote{}).start().opensWithin(time.Second))
		})
	}
}
