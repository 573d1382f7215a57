package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Nothing acknowledged is lost while another file randomly fills and frees the disk. Appends are refused before they
// cause damage, and resume by themselves. Reads, commits, and topic creation and deletion continue. Without a reserve
// (negative MinFree) the disk fills completely, so the metadata store may fail too and must recover by itself. (F2)
func TestFullDisk(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	ext4 := FileSystems()[0]
	for _, fs := range []FileSystem{Tmpfs(32 << 20), ext4} {
		for _, reserve := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s,reserve=%t", fs.Type, reserve), func(t *testing.T) {
				if args := childArgs(); args != nil {
					seed := kit.Must(strconv.ParseUint(args[1], 10, 64))(t)
					fillAtRandom(t, args[0], random(seed, 21), reserve)
					return
				}
				first := kit.Seed(t)
				m := NewMount(t, fastDir(), fs)
				for round := range environ() {
					dir := filepath.Join(m.Dir, strconv.Itoa(round))
					runInChild(t, dir, strconv.FormatUint(first+uint64(round), 10))
					kit.Check(t, os.RemoveAll(dir))
				}
			})
		}
	}
}

const fullDiskPartitions = 3

// A fullDisk is an engine on a disk that a filler fills.
type fullDisk struct {
	t       *testing.T
	dir     string
	reserve bool
	eng     *stream.Engine
	book    *book
	tps     []stream.TopicPartition
	senders []*sender
	group   stream.Consumer
	commits map[stream.TopicPartition]int64 // acknowledged
	topics  int
	full    atomic.Int64 // appends that were refused
	failed  atomic.Int64 // calls that the metadata store refused
}

func fillAtRandom(t *testing.T, dir string, r *rand.Rand, reserve bool) {
	kit.Check(t, os.Mkdir(dir, 0o755))
	d := &fullDisk{
		t: t, dir: filepath.Join(dir, "data"), reserve: reserve, book: newBook(), commits: map[stream.TopicPartition]int64{},
	}
	d.open()
	createTopic(t, d.eng, "t", stream.TopicConfig{Partitions: fullDiskPartitions, SegmentBytes: 128 << 10})
	for p := range int32(fullDiskPartitions) {
		d.tps = append(d.tps, part("t", p))
	}
	d.start("first")
	eventually(t, "J1: the journal is used", func() error { return d.senders[0].startJournal(t.Context(), d.dir, d.tps) })
	filler := newFiller(t, filepath.Join(dir, "filler"), reserve)
	for range 40 {
		filler.move(r)
		d.step(r, filler)
	}
	filler.leaveFree(1 << 40)
	t.Logf("%d appends met a full disk, %d calls a failed metadata store", d.full.Load(), d.failed.Load())
	// Without a reserve the store may fail first and stay down, so that no append gets as far as the disk.
	if d.full.Load()+d.failed.Load() == 0 {
		t.Error("F2: the disk was never full")
	}

	d.checkResumed()
	wantState(t, d.eng, stream.PartitionOK, d.tps...)
	d.book.verify(t, d.eng, false, d.tps...)
	if err := d.eng.Close(); err != nil {
		t.Errorf("F2: close: %v", err)
	}
	d.open()
	d.book.verify(t, d.eng, false, d.tps...)
	d.start("second")
	d.checkCommits()
	d.checkResumed()
	if err := d.eng.Close(); err != nil {
		t.Errorf("F2: close: %v", err)
	}
}

func (d *fullDisk) open() {
	o := stream.Options{}
	if !d.reserve {
		o.MinFree = -1
	}
	d.eng = openAt(d.t, d.dir, o)
}

// start creates the engine's clients.
func (d *fullDisk) start(life string) {
	d.senders = nil
	for i, acks := range []stream.Acks{stream.AcksSynced, stream.AcksWritten, stream.AcksSynced, stream.AcksWritten} {
		d.senders = append(d.senders, d.book.sender(d.t, d.eng, life+strconv.Itoa(i), acks))
	}
	c, err := d.eng.NewConsumer(d.t.Context(), stream.ConsumerConfig{Group: "g", ManualCommit: true})
	if err == nil {
		err = c.Assign(d.tps...)
	}
	kit.Check(d.t, err)
	d.group = c
}

// allowed counts disk-full errors and reports all others.
func (d *fullDisk) allowed(what string, err error) {
	switch {
	case err == nil:
	case errors.Is(err, stream.ErrDiskFull) && what == "append":
		d.full.Add(1)
	case errors.Is(err, stream.ErrMetaFailed) && !d.reserve, errors.Is(err, stream.ErrDiskFull) && !d.reserve:
		d.failed.Add(1)
	default:
		d.t.Errorf("F2: %s: %v", what, err)
	}
}

// step runs all clients concurrently, both with constant free space and while it changes.
func (d *fullDisk) step(r *rand.Rand, filler *filler) {
	ctx := hangContext(d.t)
	var wg sync.WaitGroup
	beside := func(work func(r *rand.Rand)) {
		own := random(r.Uint64(), 22)
		wg.Go(func() { work(own) })
	}
	for _, s := range d.senders {
		beside(func(r *rand.Rand) {
			for range 20 {
				_, err := s.send(ctx, d.tps[r.IntN(len(d.tps))])
				d.allowed("append", err)
			}
			for _, err := range s.sendToEach(ctx, d.tps) {
				d.allowed("append", err)
			}
		})
	}
	beside(func(r *rand.Rand) { d.commitSome(ctx, r) })
	beside(func(r *rand.Rand) { d.churn(ctx, r) })
	beside(func(r *rand.Rand) { d.readSome(ctx, r) })
	if chance(r, 0.5) {
		beside(func(r *rand.Rand) {
			for range 3 {
				filler.move(r)
			}
		})
	}
	wg.Wait()
}

// commitSome commits end offsets with large metadata, which forces the store to flush.
func (d *fullDisk) commitSome(ctx context.Context, r *rand.Rand) {
	for range 30 {
		tp := d.tps[r.IntN(len(d.tps))]
		ends, err := d.eng.Admin().EndOffsets(ctx, tp)
		if err != nil {
			d.t.Errorf("F2: end offset: %v", err)
			continue
		}
		to := ends[tp].Offset
		err = d.group.CommitOffsets(ctx, stream.Offsets{
			tp: {Offset: to, LeaderEpoch: -1, Metadata: strings.Repeat("x", r.IntN(4096))},
		})
		d.allowed("commit", err)
		if err == nil {
			d.commits[tp] = to
		}
	}
}

// churn creates a topic, writes to it and deletes it.
func (d *fullDisk) churn(ctx context.Context, r *rand.Rand) {
	d.topics++
	name := "u" + strconv.Itoa(d.topics)
	err := d.eng.Admin().CreateTopic(ctx, name, stream.TopicConfig{})
	d.allowed("create topic", err)
	if err != nil {
		return
	}
	for range between(r, 0, 3) {
		rec := &stream.Record{Topic: name, Value: fill(r, r.IntN(1000)), Acks: stream.AcksWritten}
		_, err := d.senders[0].p.ProduceSync(ctx, rec)
		d.allowed("append", err)
	}
	d.allowed("delete topic", d.eng.Admin().DeleteTopic(ctx, name))
}

// readSome reads a partition from a random offset.
func (d *fullDisk) readSome(ctx context.Context, r *rand.Rand) {
	tp := d.tps[r.IntN(len(d.tps))]
	ends, err := d.eng.Admin().EndOffsets(ctx, tp)
	if err != nil {
		d.t.Errorf("F2: end offset: %v", err)
		return
	}
	got, err := readFrom(ctx, d.eng, tp, r.Int64N(ends[tp].Offset+1))
	if err != nil {
		d.t.Errorf("F2: a read on a full disk: %v", err)
	}
	for i := range got {
		if _, err := parseRecordID(got[i].Value); err != nil {
			d.t.Errorf("A4: offset %d: %v", got[i].Offset, err)
		}
	}
}

// checkResumed checks that all calls work again: immediately with a reserve, otherwise once the store has recovered.
func (d *fullDisk) checkResumed() {
	ctx := hangContext(d.t)
	works := func(what string, try func() error) {
		if !d.reserve {
			eventually(d.t, what+" on a disk with space", try)
		} else if err := try(); err != nil {
			d.t.Errorf("F2: %s on a disk with space: %v", what, err)
		}
	}
	for _, s := range d.senders {
		for _, tp := range d.tps {
			works("append", func() error { _, err := s.send(ctx, tp); return err })
		}
	}
	for _, tp := range d.tps {
		works("commit", func() error {
			to := d.commits[tp] + 1
			err := d.group.CommitOffsets(ctx, stream.Offsets{tp: {Offset: to, LeaderEpoch: -1}})
			if err == nil {
				d.commits[tp] = to
			}
			return err
		})
	}
	works("create topic", func() error { return d.eng.Admin().CreateTopic(ctx, "last", stream.TopicConfig{}) })
	works("delete topic", func() error { return d.eng.Admin().DeleteTopic(ctx, "last") })
}

// checkCommits compares what the group has committed. (E3)
func (d *fullDisk) checkCommits() {
	d.t.Helper()
	got, err := d.group.Committed(hangContext(d.t), d.tps...)
	if err != nil {
		d.t.Fatalf("E3: committed: %v", err)
	}
	for _, tp := range d.tps {
		if is, want := got[tp].Offset, d.commits[tp]; want > 0 && is != want {
			d.t.Errorf("E3: committed of %v is %d, acknowledged was %d", tp, is, want)
		}
	}
}

// A filler is an unrelated file that grows and shrinks.
type filler struct {
	t       *testing.T
	f       *os.File
	size    int64
	reserve bool // leave the engine's reserve free
	total   int64
}

func newFiller(t *testing.T, name string, reserve bool) *filler {
	t.Helper()
	f := kit.Must(os.Create(name))(t)
	t.Cleanup(func() { f.Close() })
	x := &filler{t: t, f: f, reserve: reserve}
	_, x.total = x.free()
	return x
}

func (x *filler) free() (free, total int64) {
	var st unix.Statfs_t
	kit.Check(x.t, unix.Fstatfs(int(x.f.Fd()), &st))
	return int64(st.Bavail) * int64(st.Bsize), int64(st.Blocks) * int64(st.Bsize)
}

// move leaves a random amount of space free: often none, or just the reserve that appends may not use.
func (x *filler) move(r *rand.Rand) {
	least := int64(0)
	if x.reserve {
		least = x.total / 20 * 3 / 4
	}
	switch {
	case chance(r, 0.5):
		x.leaveFree(least)
	case chance(r, 0.5):
		x.leaveFree(least + r.Int64N(1<<20))
	default:
		x.leaveFree(least + r.Int64N(x.total/2))
	}
}

// leaveFree resizes the file to leave the given space free, as far as possible.
func (x *filler) leaveFree(want int64) {
	free, _ := x.free()
	size := max(x.size+free-want, 0)
	if size < x.size || want == 0 {
		if size < x.size {
			x.truncate(size)
			return
		}
		size = x.size + free + x.total/10 // include the blocks reserved for root
	}
	for step := size - x.size; step >= 1024; {
		if unix.Fallocate(int(x.f.Fd()), 0, x.size, step) == nil {
			x.size += step
			step = min(step, size-x.size)
			continue
		}
		x.truncate(x.size) // undo a partial allocation
		step /= 2
	}
}

func (x *filler) truncate(size int64) {
	if err := x.f.Truncate(size); err != nil {
		x.t.Error(err)
	}
	x.size = size
}
