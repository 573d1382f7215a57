package crash

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/log"
)

// recoveryThird is the step between the stops that are tried inside a third recovery.
func recoveryThird() int { return kit.OneIn(16, 1) }

// recoverySeeds is the number of seeds of each script whose recovery is interrupted.
func recoverySeeds() int { return kit.Rounds(1, 10) }

// A recoveryKind says what survives the script's crash and the crashes during recovery. The values are keep of
// newImage.
type recoveryKind struct{ first, later float64 }

var recoveryKinds = []recoveryKind{{0, 0}, {0.5, 0.5}, {1, 1}, {2, 2}, {2, 0}, {2, 0.5}}

// exact reports whether nothing can be lost between the first crash and the last recovery.
func (k recoveryKind) exact() bool { return k.first <= 1 || k.later > 1 }

// A recoveryImage is a disk after a crash with the logs of one or two partitions on it.
type recoveryImage struct {
	disk  *vfs.Sim
	logs  []recoveryLog
	place string
}

// A recoveryLog is the model of one log in a recoveryImage.
type recoveryLog struct {
	Marks marks
	Want  logModel
}

// after returns the image of disk after another crash. The marks are kept, because recovery does not change them.
func (im *recoveryImage) after(disk *vfs.Sim, keep float64, seed uint64, place string) *recoveryImage {
	in := &recoveryImage{logs: im.logs, place: place}
	if keep > 1 {
		in.disk = disk.Crash()
	} else {
		in.disk = disk.Cut(vfs.Cut{Seed: seed, Keep: keep})
	}
	return in
}

// A recovered is the result of a recovery.
type recovered struct {
	batches     []int             // of each log
	files       map[string]string // files in the partition directories, with contents for segments
	quarantined []string          // contents of the quarantined files
}

// A recoveryRun runs one script with one seed and one recoveryKind.
type recoveryRun struct {
	shape      shape
	kind       recoveryKind
	r          *rand.Rand
	damaged    bool      // acknowledged data may be missing
	want       recovered // result of an undisturbed recovery
	recoveries *int
}

// Recovery is idempotent and crash-safe. It is interrupted after every operation, and so is the next recovery, and
// sometimes the third. Each must give the result of an undisturbed recovery, including the quarantined files. (A7)
func TestRecoveryIsIdempotent(t *testing.T) {
	kit.Slow(t)
	start := kit.Seed(t)
	begin := time.Now()
	recoveries, stops := 0, 0
	for _, s := range recoveryScripts {
		for seed := start; seed < start+uint64(recoverySeeds()); seed++ {
			h, err := s.stops(seed)
			if err != nil {
				t.Fatalf("seed %d: %s: %v", seed, s.name, err)
			}
			stops += len(h.stops)
			for i, kind := range recoveryKinds {
				// Each seed crashes at a different point, and together they span the script.
				stop := h.stops[int(seed%uint64(recoverySeeds()))*len(h.stops)/recoverySeeds()]
				x := &recoveryRun{
					shape: h.shape, kind: kind, r: random(seed, uint64(200+i)), damaged: h.damaged, recoveries: &recoveries,
				}
				if err := x.try(stop.image(x.r, kind.first)); err != nil {
					t.Fatalf("seed %d: %s, keeping %g and then %g: %v", seed, s.name, kind.first, kind.later, err)
				}
			}
		}
	}
	d := time.Since(begin)
	t.Logf("%d scripts with %d places to stop, %d recoveries in %.1f s", len(recoveryScripts), stops, recoveries, d.Seconds())
}

func (x *recoveryRun) try(im *recoveryImage) error {
	undisturbed := &recoveryImage{disk: im.disk.Crash(), logs: im.logs, place: im.place}
	var err error
	if x.want, err = x.recover(undisturbed, func(string) {}); err != nil {
		return fmt.Errorf("%s: %w", im.place, err)
	}
	return x.explore(im, 1)
}

// explore recovers from an image, compares the result, and recurses into images taken during that recovery.
func (x *recoveryRun) explore(im *recoveryImage, depth int) error {
	var inner []*recoveryImage
	n := 0
	got, err := x.recover(im, func(op string) {
		n++
		if depth < 3 || depth == 3 && x.r.IntN(recoveryThird()) == 0 {
			inner = append(inner, im.after(im.disk, x.kind.later, x.r.Uint64(),
				fmt.Sprintf("%s; recovery %d, operation %d, %s", im.place, depth, n, op)))
		}
	})
	if err == nil {
		err = x.compare(got)
	}
	if err == nil && chance(x.r, 0.1) {
		err = x.refillAndCut(im, got)
	}
	if err != nil {
		return fmt.Errorf("%s; recovery %d: %w", im.place, depth, err)
	}
	for _, in := range inner {
		if err := x.explore(in, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// options returns a log's options for recovery number n of an image. Each recovery is a new run with its own epoch.
func (x *recoveryRun) options(im *recoveryImage, i int) (log.Options, *store) {
	m := im.logs[i].Marks
	m.Dirty = true
	m.Epoch += int32(1 + strings.Count(im.place, ";"))
	st := &store{Durable: m}
	return x.shape.of(i, im.disk, st, m), st
}

// recover opens the logs and closes them as a kill would. reached is called after each operation.
func (x *recoveryRun) recover(im *recoveryImage, reached func(op string)) (got recovered, err error) {
	*x.recoveries++
	im.disk.OnOp(func(op vfs.Op) { reached(op.String()) })
	defer im.disk.OnOp(nil)
	err = catchPanic(func() error {
		for i := range im.logs {
			n, err := x.open(im, i)
			if err != nil {
				return err
			}
			got.batches = append(got.batches, n)
		}
		return nil
	})
	if err == nil {
		err = got.list(im)
	}
	return got, err
}

func (x *recoveryRun) open(im *recoveryImage, i int) (batches int, err error) {
	o, _ := x.options(im, i)
	l, err := log.Open(o)
	if err != nil {
		return 0, fmt.Errorf("A7: open: %w", err)
	}
	defer l.Abandon()
	w := im.logs[i].Want.clone()
	lower := w.Synced
	switch {
	case x.damaged:
		lower = 0
	case x.kind.first > 1 && x.kind.exact():
		lower = w.Written
	}
	n, err := w.verify(l, lower, w.end())
	if err != nil {
		return n, err
	}
	// Recovery includes a background sync of data that was only in the page cache.
	if err := l.WaitDurable(context.Background(), l.EndOffset()); err != nil {
		return n, fmt.Errorf("A7: sync of what was recovered: %w", err)
	}
	w = w.truncated(n)
	return n, w.checkProducers(l, producerIDs)
}

// compare reports how a recovery differs from the undisturbed one.
func (x *recoveryRun) compare(got recovered) error {
	want := x.want
	if !x.kind.exact() {
		for i, n := range got.batches {
			if n > want.batches[i] {
				return fmt.Errorf("A7: partition %d has %d batches, with an undisturbed recovery %d", i, n, want.batches[i])
			}
		}
		return nil
	}
	if !slices.Equal(got.batches, want.batches) {
		return fmt.Errorf("A7: the partitions have %d batches, with an undisturbed recovery %d", got.batches, want.batches)
	}
	if !maps.Equal(got.files, want.files) {
		return fmt.Errorf("A7: there are %v, with an undisturbed recovery %v", sizes(got.files), sizes(want.files))
	}
	for _, q := range want.quarantined {
		if !slices.Contains(got.quarantined, q) {
			return fmt.Errorf("A7: %d bytes that an undisturbed recovery keeps in the quarantine are nowhere", len(q))
		}
	}
	return nil
}

func sizes(files map[string]string) (s []string) {
	for _, name := range slices.Sorted(maps.Keys(files)) {
		s = append(s, fmt.Sprintf("%s (%d)", name, len(files[name])))
	}
	return s
}

// list reads what recovery has left in the directories.
func (g *recovered) list(im *recoveryImage) error {
	g.files = map[string]string{}
	read := func(dir string, fn func(name string) error) error {
		infos, err := im.disk.List(dir)
		if err != nil {
			return nil // it does not exist
		}
		for _, i := range infos {
			if err := fn(path.Join(dir, i.Name)); err != nil {
				return err
			}
		}
		return nil
	}
	for i := range im.logs {
		if err := read(partitionDir(i), func(name string) error {
			if !strings.HasSuffix(name, ".log") {
				g.files[name] = ""
				return nil
			}
			b, err := contents(im.disk, name)
			g.files[name] = string(bytes.TrimRight(b, "\x00")) // ignore preallocated space
			return err
		}); err != nil {
			return err
		}
	}
	return read(quarantine, func(name string) error {
		b, err := contents(im.disk, name)
		g.quarantined = append(g.quarantined, string(b))
		return err
	})
}

func contents(disk *vfs.Sim, name string) ([]byte, error) {
	f, err := disk.OpenRead(name)
	if err != nil {
		return nil, err
	}
	b := make([]byte, f.Size())
	_, err = f.ReadAt(b, 0)
	return b, cmp.Or(err, f.Close())
}

// refillAndCut overwrites the lost batches with others of the same sizes and cuts the power. Nothing that recovery
// truncated may reappear. (A6)
func (x *recoveryRun) refillAndCut(im *recoveryImage, got recovered) error {
	noise := func(n int) []byte { return fill(x.r, n) }
	for i := range im.logs {
		o, st := x.options(im, i)
		l, err := log.Open(o)
		if err != nil {
			return fmt.Errorf("A7: open again: %w", err)
		}
		w := im.logs[i].Want.truncated(got.batches[i])
		err = func() error {
			defer l.Abandon()
			for _, b := range im.logs[i].Want.Sent[got.batches[i]:] {
				var t batch.Batch
				if t, err = sameSizeBatch(b, noise); err != nil {
					return err
				}
				if err := appendTo(l, &w, t, o.Epoch); err != nil {
					return err
				}
				if chance(x.r, 0.5) {
					break
				}
			}
			return l.WaitDurable(context.Background(), w.Written)
		}()
		if err != nil {
			return fmt.Errorf("A6: living on: %w", err)
		}
		m := st.now()
		m.Dirty, m.Epoch = true, m.Epoch+1
		cut := im.disk.Cut(vfs.Cut{Seed: x.r.Uint64(), Keep: x.kind.later - float64(int(x.kind.later))})
		if l, err = log.Open(x.shape.of(i, cut, st, m)); err != nil {
			return fmt.Errorf("A6: open after living on: %w", err)
		}
		_, err = w.verify(l, w.Written, w.Written)
		l.Abandon()
		if err != nil {
			return fmt.Errorf("living on: %w", err)
		}
	}
	return nil
}

// A recoveryStop is a point at which a script can crash.
type recoveryStop struct {
	disk   *vfs.Sim // including unsynced writes
	stores []*store
	wants  []logModel
	place  string
}

// image returns the image of a crash at this point.
func (s *recoveryStop) image(r *rand.Rand, keep float64) *recoveryImage {
	im := (&recoveryImage{}).after(s.disk, keep, r.Uint64(), s.place)
	for i, st := range s.stores {
		im.logs = append(im.logs, recoveryLog{st.image(r, min(keep, 1)).now(), s.wants[i]})
	}
	return im
}

// zeros overwrites n bytes of a file at off, durably.
func zeros(disk *vfs.Sim, name string, off int64, n int) error {
	f, err := disk.Open(name, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(bytes.Repeat([]byte{0}, n), off)
	return cmp.Or(err, f.Sync(), f.Close())
}

// A recoveryScript is a short history of one or two logs. It ends in a crash that leaves work for recovery.
type recoveryScript struct {
	name string
	logs int
	play func(s *scripted) error
}

// stops runs the script and returns its crash points: those recorded by watch, or else its end.
func (c recoveryScript) stops(seed uint64) (*scripted, error) {
	r := random(seed, 9)
	s := &scripted{r: r, disk: vfs.NewSim(r.Uint64()), shape: shape{SegmentBytes: 4 << 10, IndexInterval: 512}}
	s.disk.SetWriteBack([]float64{0, 0.1, 0.4}[r.IntN(3)])
	if err := errors.Join(s.disk.Mkdir(root), s.disk.SyncDir(".")); err != nil {
		return nil, err
	}
	for range c.logs {
		s.logs = append(s.logs, nil)
		s.stores = append(s.stores, &store{})
		s.wants = append(s.wants, logModel{})
		s.epochs = append(s.epochs, 0)
	}
	err := catchPanic(func() error { return c.play(s) })
	for _, l := range s.logs {
		if l != nil {
			l.Abandon()
		}
	}
	if err == nil && len(s.stops) == 0 {
		s.stop("at the end")
	}
	return s, err
}

// A scripted is a running script.
type scripted struct {
	r       *rand.Rand
	disk    *vfs.Sim
	shape   shape
	logs    []*log.Log
	stores  []*store
	wants   []logModel
	epochs  []int32
	stops   []recoveryStop
	damaged bool
}

func (s *scripted) stop(place string) {
	p := recoveryStop{disk: s.disk.Crash(), place: place}
	for i, st := range s.stores {
		p.stores = append(p.stores, &store{Durable: st.Durable, Pending: st.Pending[:len(st.Pending):len(st.Pending)]})
		p.wants = append(p.wants, s.wants[i].clone())
	}
	s.stops = append(s.stops, p)
}

// watch runs part of the script and records a crash point after every operation.
func (s *scripted) watch(play func() error) error {
	n := 0
	reached := func(op string) {
		n++
		s.stop(fmt.Sprintf("operation %d, %s", n, op))
	}
	s.disk.OnOp(func(op vfs.Op) { reached(op.String()) })
	for i, st := range s.stores {
		st.reached, st.claimed = reached, s.wants[i].markDurable
	}
	err := play()
	s.disk.OnOp(nil)
	for _, st := range s.stores {
		st.reached = nil
	}
	return err
}

// open opens log i in a new run.
func (s *scripted) open(i int) (err error) {
	m := s.stores[i].now()
	m.Epoch++
	s.epochs[i] = m.Epoch
	if s.logs[i], err = log.Open(s.shape.of(i, s.disk, s.stores[i], m)); err != nil {
		return err
	}
	n, err := s.wants[i].verify(s.logs[i], s.wants[i].Synced, s.wants[i].end())
	s.wants[i] = s.wants[i].truncated(n)
	s.wants[i].markDurable(s.logs[i].DurableEnd())
	return err
}

// append appends n batches of up to about this size.
func (s *scripted) append(i, n, size int) error {
	for range n {
		if err := appendTo(s.logs[i], &s.wants[i], s.wants[i].next(s.r, size), s.epochs[i]); err != nil {
			return err
		}
		s.wants[i].markDurable(s.logs[i].DurableEnd())
	}
	return nil
}

// roll appends until the log rolls, and watches the append that causes it.
func (s *scripted) roll(i int) error {
	for n := s.segments(i); s.segments(i) == n; {
		s.stops = nil
		if err := s.watch(func() error { return s.append(i, 1, 1500) }); err != nil {
			return err
		}
	}
	return nil
}

func (s *scripted) segments(i int) (n int) {
	infos, _ := s.disk.List(partitionDir(i))
	for _, f := range infos {
		if strings.HasSuffix(f.Name, ".log") {
			n++
		}
	}
	return n
}

// compact compacts all but the last segment.
func (s *scripted) compact(i int) error {
	return s.wants[i].compact(s.logs[i], s.r, activeBase(s.disk, partitionDir(i)))
}

// wait waits until all appends are durable.
func (s *scripted) wait(i int) error {
	err := s.logs[i].WaitDurable(context.Background(), s.wants[i].Written)
	if err == nil {
		s.wants[i].markDurable(s.wants[i].Written)
	}
	return err
}

// flush simulates the engine's background flush.
func (s *scripted) flush(i int) error {
	upto := s.wants[i].Written
	err := s.logs[i].Flush(context.Background())
	if err == nil {
		s.wants[i].markDurable(upto)
	}
	return err
}

// abandon simulates a kill, which loses only the log's memory.
func (s *scripted) abandon(i int) {
	s.logs[i].Abandon()
	s.logs[i] = nil
}

// close closes a log cleanly. The marks stay dirty: the crash comes before the clean mark.
func (s *scripted) close(i int) error {
	_, err := s.logs[i].Close()
	s.wants[i].markDurable(s.logs[i].DurableEnd())
	s.logs[i] = nil
	return err
}

// hole zeroes up to a sector of log i above its durable end, and leaves data after the hole. There is one segment.
func (s *scripted) hole(i int) error {
	w := &s.wants[i]
	var from, end int64
	for _, b := range w.Sent {
		end += int64(len(b))
		if b.BaseOffset() < w.Synced {
			from = end
		}
	}
	last := int64(len(w.Sent[len(w.Sent)-1]))
	at := from + s.r.Int64N(end-last-from)
	w.Written = w.Synced
	return zeros(s.disk, path.Join(partitionDir(i), strings.Repeat("0", 20)+".log"), at, int(min(512, end-last-at)))
}

// forget resets the recovery point of log i to the start, as in an older copy of the marks.
func (s *scripted) forget(i int) {
	s.stores[i].Durable.RecoveryPoint = 0
	s.stores[i].Pending = nil
}

var recoveryScripts = []recoveryScript{
	{"first append", 1, func(s *scripted) error {
		if err := s.open(0); err != nil {
			return err
		}
		return s.watch(func() error { return errors.Join(s.append(0, 2, 900), s.wait(0)) })
	}},
	{"torn tail", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.append(0, 3, 300), s.wait(0)); err != nil {
			return err
		}
		return s.watch(func() error { return s.append(0, 5, 300) })
	}},
	{"torn large batch", 1, func(s *scripted) error {
		s.shape.SegmentBytes = 1 << 20
		if err := errors.Join(s.open(0), s.append(0, 1, 300), s.wait(0)); err != nil {
			return err
		}
		return s.watch(func() error { return s.append(0, 2, 40_000) })
	}},
	{"roll in progress", 1, func(s *scripted) error {
		return errors.Join(s.open(0), s.append(0, 2, 300), s.roll(0))
	}},
	{"second roll in progress", 1, func(s *scripted) error {
		return errors.Join(s.open(0), s.roll(0), s.append(0, 1, 300), s.wait(0), s.roll(0))
	}},
	{"several segments and an old recovery point", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.roll(0), s.roll(0), s.wait(0), s.append(0, 2, 600)); err != nil {
			return err
		}
		s.stops = nil
		s.forget(0)
		return nil
	}},
	{"damage in front of later segments that begin with no batch", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.roll(0), s.roll(0), s.append(0, 1, 300)); err != nil {
			return err
		}
		s.stops, s.damaged = nil, true
		s.forget(0)
		infos, err := s.disk.List(partitionDir(0))
		pos := int64(len(s.wants[0].Sent[0]))
		for _, i := range infos {
			if strings.HasSuffix(i.Name, ".log") {
				err = errors.Join(err, zeros(s.disk, path.Join(partitionDir(0), i.Name), pos, 30))
				pos = 0
			}
		}
		return err
	}},
	{"half a snapshot", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.roll(0), s.append(0, 4, 200)); err != nil {
			return err
		}
		s.stops = nil
		return s.watch(func() error { return s.close(0) })
	}},
	{"a broken snapshot", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.roll(0), s.append(0, 4, 200), s.close(0)); err != nil {
			return err
		}
		s.stops = nil
		end := s.wants[0].end()
		return zeros(s.disk, path.Join(partitionDir(0), fmt.Sprintf("%020d.snapshot", end)), 4, 8)
	}},
	{"a hole in the tail", 1, func(s *scripted) error {
		s.shape.SegmentBytes = 1 << 20
		return errors.Join(s.open(0), s.append(0, 2, 300), s.wait(0), s.append(0, 6, 900), s.hole(0))
	}},
	{"a second tail for the quarantine", 1, func(s *scripted) error {
		s.shape.SegmentBytes = 1 << 20
		if err := errors.Join(s.open(0), s.append(0, 2, 300), s.wait(0), s.append(0, 4, 900), s.hole(0)); err != nil {
			return err
		}
		s.abandon(0)
		return errors.Join(s.open(0), s.append(0, 1, 300), s.wait(0), s.append(0, 4, 900), s.hole(0))
	}},
	{"two partitions", 2, func(s *scripted) error {
		s.shape.SegmentBytes = 1 << 20
		if err := errors.Join(s.open(0), s.open(1), s.append(0, 2, 300), s.wait(0)); err != nil {
			return err
		}
		err := s.watch(func() error {
			return errors.Join(s.append(1, 2, 300), s.append(0, 3, 900), s.wait(1), s.append(1, 2, 900))
		})
		if err == nil && chance(s.r, 0.5) {
			s.stops = nil
			err = errors.Join(s.hole(0), s.hole(1))
		}
		return err
	}},
	{"a sync that failed", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.append(0, 2, 300), s.wait(0), s.append(0, 4, 600)); err != nil {
			return err
		}
		s.disk.Inject(vfs.Failing(vfs.OpSync, "", errors.New("bad sector")))
		err := s.wait(0)
		s.disk.Inject(nil)
		if err == nil {
			return errors.New("a sync that failed was believed")
		}
		s.abandon(0)
		s.wants[0].Written = s.wants[0].Synced // the page cache shows data that the disk does not have
		return nil
	}},
	{"a compaction in progress", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.roll(0), s.roll(0), s.compact(0), s.roll(0), s.roll(0),
			s.append(0, 1, 300)); err != nil {
			return err
		}
		s.stops = nil
		return s.watch(func() error { return s.compact(0) })
	}},
	{"a compaction in progress and an old recovery point", 1, func(s *scripted) error {
		s.shape.SegmentBytes = 2 << 10
		if err := errors.Join(s.open(0), s.roll(0), s.roll(0), s.roll(0), s.append(0, 1, 300)); err != nil {
			return err
		}
		s.stops = nil
		s.forget(0)
		return s.watch(func() error { return s.compact(0) })
	}},
	{"a trim in progress", 1, func(s *scripted) error {
		if err := errors.Join(s.open(0), s.roll(0), s.roll(0), s.roll(0), s.append(0, 1, 300)); err != nil {
			return err
		}
		s.stops = nil
		return s.watch(func() error { return s.wants[0].trim(s.logs[0], s.r) })
	}},
	{"index files behind", 1, func(s *scripted) error {
		s.shape.SegmentBytes = 1 << 20
		if err := errors.Join(s.open(0), s.append(0, 4, 900)); err != nil {
			return err
		}
		return s.watch(func() error { return errors.Join(s.append(0, 3, 900), s.flush(0), s.append(0, 2, 600)) })
	}},
}
