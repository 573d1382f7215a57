package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// scalePartitions is the number of partitions that are open at once in TestManyPartitions.
func scalePartitions() int { return kit.Rounds(2000, 2000) }

// scaleEmpty is how many partitions get no record.
const scaleEmpty = 25

// Many partitions are written and read round robin and reopened, in topics with and without a cleanup policy. Open and
// mapped files never exceed the engine's budgets. A partition costs no goroutine and at most 4 KiB of heap, and an
// empty one has no directory (F10).
func TestManyPartitions(t *testing.T) {
	if _, err := os.Stat("/proc/self/maps"); err != nil {
		t.Skip(err)
	}
	kit.LongOnly(t, "opens thousands of partitions")
	for _, tc := range []struct {
		name   string
		topics map[string]stream.TopicConfig
	}{
		{"kept", map[string]stream.TopicConfig{"kept": {}}},
		{"cleaned", map[string]stream.TopicConfig{
			"aged":      {Retention: rig.Forever, RetentionBytes: 1 << 20},
			"compacted": {Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0.01"}},
		}},
	} {
		t.Run(tc.name, func(t *testing.T) { manyPartitions(t, tc.topics) })
	}
}

func manyPartitions(t *testing.T, topics map[string]stream.TopicConfig) {
	dir := scaleDir(t)
	m := newScaleMeter(t, dir)
	o := &stream.Options{MinFree: -1, CleanInterval: 20 * time.Millisecond}
	eng := kit.Must(stream.Open(dir, o))(t)
	m.engine()
	var used, all []stream.TopicPartition
	for name, c := range topics {
		n := scalePartitions() / len(topics)
		c.Partitions = n + scaleEmpty
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), name, c))
		for i := range int32(n + scaleEmpty) {
			all = append(all, rig.TP(name, i))
			if int(i) < n {
				used = append(used, rig.TP(name, i))
			}
		}
	}
	m.step("made", 0)

	const rounds = 3
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.ManualPartitioner()})
	for round := range rounds {
		for i, to := range used {
			r := stream.Record{Topic: to.Topic, Partition: to.Partition, Key: []byte("key"), Value: scaleValue(to, round)}
			kit.Must(p.ProduceSync(t.Context(), &r))(t)
			if i%256 == 0 {
				m.budgets("written")
			}
		}
		m.step(fmt.Sprintf("round %d", round+1), len(used))
	}
	kit.Check(t, p.Close(t.Context()))
	scaleRead(t, m, eng, all, used, rounds)
	m.step("read", len(used))
	kit.Check(t, eng.Close())
	m.step("closed", 0)

	eng = kit.Must(stream.Open(dir, o))(t)
	m.step("opened", 0)
	scaleRead(t, m, eng, all, used, rounds)
	m.step("read", len(used))
	kit.Check(t, eng.Close())
	m.step("closed", 0)
	if dirs := kit.Must(os.ReadDir(filepath.Join(dir, "topics")))(t); len(dirs) != len(used) {
		t.Errorf("F10: %d directories, %d partitions have records", len(dirs), len(used))
	}
}

// scaleDir returns a directory in memory if there is room, because disk syncs would dominate the measurement.
func scaleDir(t *testing.T) string {
	parent := ""
	if free, _, err := vfs.NewDisk().Free("/dev/shm"); err == nil && free > int64(scalePartitions())*(128<<10) {
		parent = "/dev/shm"
	}
	dir := kit.Must(os.MkdirTemp(parent, "runnel-scale-"))(t)
	t.Cleanup(func() { rig.Report(t, os.RemoveAll(dir)) })
	return dir
}

func scaleValue(of stream.TopicPartition, round int) []byte {
	return fmt.Appendf(nil, "%v, record %d", of, round)
}

// scaleRead reads everything with one consumer of all partitions, and compares.
func scaleRead(t *testing.T, m *scaleMeter, eng *stream.Engine, all, used []stream.TopicPartition, rounds int) {
	t.Helper()
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Visibility: stream.Published})
	kit.Check(t, c.Assign(all...))
	next := make(map[stream.TopicPartition]int, len(used))
	for polls := 0; ; polls++ {
		rs := kit.Must(c.Poll(t.Context(), 0))(t)
		if len(rs) == 0 {
			break
		}
		for _, r := range rs {
			of := rig.TP(r.Topic, r.Partition)
			if n := next[of]; r.Offset != int64(n) || !bytes.Equal(r.Value, scaleValue(of, n)) {
				t.Fatalf("F10: record %d of %v is %q at offset %d", n, of, r.Value, r.Offset)
			}
			next[of]++
		}
		if polls%4 == 0 {
			m.budgets("read")
		}
	}
	for _, of := range used {
		if next[of] != rounds {
			t.Fatalf("F10: %d records of %v, want %d", next[of], of, rounds)
		}
	}
	if len(next) != len(used) {
		t.Errorf("F10: %d partitions have records, want %d", len(next), len(used))
	}
	kit.Check(t, c.Close(t.Context()))
}

// scaleMeta is the memory growth allowed for the metadata store's tables, for any number of partitions.
const scaleMeta = 2 << 20

// A scaleMeter measures the resource usage of the process.
type scaleMeter struct {
	t                 *testing.T
	dir               string
	files, mappings   int // the budgets, plus an allowance of 64
	heap              uint64
	goroutines        int
	begin             time.Time
	mostFiles, mostIn int // since the last step
}

func newScaleMeter(t *testing.T, dir string) *scaleMeter {
	maps := 16_000
	if text, err := os.ReadFile("/proc/sys/vm/max_map_count"); err == nil {
		maps = min(maps, kit.Must(strconv.Atoi(strings.TrimSpace(string(text))))(t)/4)
	}
	ground := vfs.NewDisk()
	defer ground.Close()
	share := vfs.NewFileShare(ground)
	defer share.Close()
	m := &scaleMeter{t: t, dir: dir, files: share.Limit() + 64, mappings: maps + 64}
	t.Logf("budgets: %d files, %d mappings", m.files, m.mappings)
	return m
}

// engine records the usage of an engine without partitions as the baseline.
func (m *scaleMeter) engine() {
	m.heap, m.goroutines, m.begin = uint64(kit.LiveHeap()), runtime.NumGoroutine(), time.Now()
}

// budgets fails the test if too much is open.
func (m *scaleMeter) budgets(when string) {
	m.t.Helper()
	files := len(kit.Must(os.ReadDir("/proc/self/fd"))(m.t))
	mappings := bytes.Count(kit.Must(os.ReadFile("/proc/self/maps"))(m.t), []byte(m.dir))
	if files > m.files || mappings > m.mappings {
		m.t.Fatalf("F10: while they are %s, %d files are open, the budget is %d; and %d mappings, the budget is %d",
			when, files, m.files, mappings, m.mappings)
	}
	m.mostFiles, m.mostIn = max(m.mostFiles, files), max(m.mostIn, mappings)
}

// step reports usage since the last step, and fails the test if the cost per open partition is too high.
func (m *scaleMeter) step(what string, open int) {
	m.t.Helper()
	took := time.Since(m.begin)
	m.budgets(what)
	heap, goroutines := uint64(kit.LiveHeap()), runtime.NumGoroutine()
	each := ""
	if open > 0 {
		limit := m.heap + uint64(open)*(4<<10) + scaleMeta
		for tries := 0; heap > limit && tries < 100; tries++ {
			heap = min(heap, uint64(kit.LiveHeap())) // allocations of the background sync do not count towards partitions
		}
		if heap > limit {
			m.t.Errorf("F10: %d partitions take %d bytes of the heap", open, heap-m.heap)
		}
		each = fmt.Sprintf(" (%d B a partition)", (int64(heap)-int64(m.heap))/int64(open))
	}
	m.t.Logf("%-8s %8v, files %4d, mappings %4d, heap %6d KiB%s, RSS %7d KiB, goroutines %d",
		what, took.Round(time.Millisecond), m.mostFiles, m.mostIn, heap>>10, each, residentKiB(m.t), goroutines)
	if goroutines > m.goroutines+64 {
		m.t.Errorf("F10: %d goroutines, %d without partitions", goroutines, m.goroutines)
	}
	m.mostFiles, m.mostIn, m.begin = 0, 0, time.Now()
}

func residentKiB(t *testing.T) (kib int) {
	t.Helper()
	_, text, _ := strings.Cut(string(kit.Must(os.ReadFile("/proc/self/status"))(t)), "VmRSS:")
	kit.Must(fmt.Sscan(text, &kib))(t)
	return kib
}

// Reading a backlog leaves little of it in the memory of the process, and borrowed records stay valid.
func TestBacklogDoesNotStayResident(t *testing.T) {
	if _, err := os.Stat("/proc/self/status"); err != nil {
		t.Skip(err)
	}
	kit.LongOnly(t, "writes 256 MiB, and measures the process")
	const records, mostKiB = 4096, 96 << 10
	value := bytes.Repeat([]byte("v"), 64<<10)
	dir := t.TempDir()
	eng := kit.Must(stream.Open(dir, nil))(t)
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	for i := range records {
		p.Produce(t.Context(), &stream.Record{Topic: "t", Key: []byte(strconv.Itoa(i)), Value: value}, nil)
	}
	kit.Check(t, eng.Close())

	eng = kit.Must(stream.Open(dir, &stream.Options{CleanRate: -1}))(t)
	defer func() { kit.Check(t, eng.Close()) }()
	before := residentKiB(t)
	config := stream.ConsumerConfig{Topics: []string{"t"}, Reset: stream.ResetEarliest, Borrow: true}
	borrowed := kit.Must(rig.NewConsumer(t, eng, config).Poll(t.Context(), 1))(t)[0]
	c := rig.NewConsumer(t, eng, config)
	for read := 0; read < records; {
		read += len(kit.Must(c.Poll(t.Context(), 100))(t))
	}
	checkGrowth := func(after string) {
		if grown := residentKiB(t) - before; grown > mostKiB {
			t.Errorf("after %s the process has grown by %d KiB, want at most %d", after, grown, mostKiB)
		}
	}
	checkGrowth("the polls")
	kit.Must(eng.Compact(t.Context(), "t"))(t) // which seals the segments, so that Verify checks their indexes too
	kit.Check(t, eng.Verify(t.Context(), func(d *stream.CorruptError) { t.Error(d) }))
	checkGrowth("Compact and Verify")
	kit.Eq(t, "the borrowed record is whole", bytes.Equal(borrowed.Value, value), true)
}

// A topic with more small segments than the open file limit is compacted, and none is reported as damaged (F11, A12).
func TestMoreSegmentsThanFilesAreCompacted(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Sim().SetMaxOpen(256)
		g.Reopen()
		a := rig.TP("a", 0)
		const before = 300 // not counted, because the pass may be over by the time that small returns
		g.WriteSmallSegments(before)
		kit.Advance(10 * time.Minute)
		if n := g.SegmentsOf(a); n > before/2 {
			t.Errorf("%d segments are left of %d", n, before)
		}
		if n := len(rig.ReadAll(t, g.Eng, a)); n > 100 {
			t.Errorf("%d records are left of 50 keys", n)
		}
		kit.Eq(t, "passes", len(g.Seen.Compactions()) > 0, true)
		kit.Eq(t, "events of damage", len(g.Seen.Damages()), 0)
	})
}

// Appends to other partitions continue during a slow pass over as many small segments as the open file limit (F11).
func TestOthersAppendWhileManySegmentsAreCompacted(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		const others = 20
		g.Sim().SetMaxOpen(256)
		g.Reopen(func(o *stream.Options) { o.CleanRate = 1000 })
		g.Topic("b", stream.TopicConfig{Partitions: others})
		for i := range int32(others) {
			g.Write(rig.TP("b", i), 1, 0)
		}
		g.WriteSmallSegments(252)
		p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		for range 100 {
			for i := range int32(others) {
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "b", Partition: i, Value: make([]byte, 100)}))(t)
			}
			kit.Advance(10 * time.Second)
		}
		kit.Eq(t, "passes", len(g.Seen.Compactions()) > 0, true)
		kit.Eq(t, "events of damage", len(g.Seen.Damages()), 0)
	})
}

// Polls that stop mid-batch in many partitions do not keep a file open for each. Every record is delivered, and appends
// continue (F11).
func TestPollsOfOneRecordOverManyPartitions(t *testing.T) {
	for _, borrow := range []bool{false, true} {
		t.Run(fmt.Sprintf("borrow=%v", borrow), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				const partitions, batch = 400, 3
				g.Sim().SetMaxOpen(256)
				g.Reopen()
				g.Topic("a", stream.TopicConfig{Partitions: partitions})
				p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
				for i := range int32(partitions) {
					rs := make([]stream.Record, batch)
					for k := range rs {
						rs[k] = stream.Record{Topic: "a", Partition: i, Value: fmt.Append(nil, i, k)}
					}
					kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
				}
				c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{
					Reset: stream.ResetEarliest, Topics: []string{"a"}, Borrow: borrow,
				})
				next := map[int32]int64{}
				for range partitions * batch {
					rs := kit.Must(c.Poll(t.Context(), 1))(t)
					kit.Eq(t, "records", len(rs), 1)
					r := rs[0]
					kit.Eq(t, "offset", r.Offset, next[r.Partition])
					kit.Eq(t, "value", string(r.Value), fmt.Sprint(r.Partition, r.Offset))
					next[r.Partition]++
				}
				kit.Eq(t, "partitions", len(next), partitions)
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: partitions - 1}))(t)
				kit.Check(t, c.Close(t.Context()))
			})
		})
	}
}

// Calls that need more files at once than the process may open wait for each other. That holds for first appends, for rolls, for logs
// that are opened after a restart, and for readers (F11).
func TestCallsWaitForFiles(t *testing.T) {
	kit.Slow(t)
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		const partitions, records = 200, 4
		g.Sim().SetMaxOpen(128)
		g.Topic("a", stream.TopicConfig{Partitions: partitions})
		g.Sim().Inject(func(vfs.Op) error {
			runtime.Gosched() // as on a real disk, other calls run during each operation
			return nil
		})
		var failures atomic.Int64
		inEachPartition := func(call func(partition int32) error) {
			var calls sync.WaitGroup
			for partition := range int32(partitions) {
				calls.Go(func() {
					if err := call(partition); err != nil && failures.Add(1) == 1 {
						t.Error(err)
					}
				})
			}
			calls.Wait()
		}
		for range 2 {
			g.Reopen()
			p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			inEachPartition(func(partition int32) (err error) {
				for i := 0; i < records && err == nil; i++ {
					_, err = p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: partition, Value: make([]byte, 300)})
				}
				return err
			})
		}
		inEachPartition(func(partition int32) error {
			c, err := g.Eng.NewConsumer(t.Context(), stream.ConsumerConfig{Reset: stream.ResetEarliest})
			if err != nil {
				return err
			}
			err = c.Assign(rig.TP("a", partition))
			if rs, pollErr := c.Poll(t.Context(), 100); pollErr != nil || len(rs) != 2*records {
				err = fmt.Errorf("%d records in partition %d, error %v", len(rs), partition, pollErr)
			}
			return errors.Join(err, c.Close(t.Context()))
		})
		kit.Eq(t, "failed calls", failures.Load(), 0)
	})
}

// An append that needs a new segment fails at the open file limit, but the partition stays online. Once a descriptor is
// free the next append succeeds, and nothing is lost (F11, F4).
func TestAppendWhileNoFileIsLeft(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{})
		g.Write(a, 1, 0)
		p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		const tries = 20
		written := 0
		g.Sim().SetMaxOpen(1)
		for range tries {
			if _, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 300)}); err != nil {
				kit.Is(t, err, stream.ErrStorage)
			} else {
				written++
			}
		}
		if written == 0 || written == tries {
			t.Fatalf("%d of %d appends had a file", written, tries)
		}
		kit.Eq(t, "state", kit.Must(g.Eng.Admin().Health(t.Context(), a))(t)[0].State, stream.PartitionOK)
		g.Sim().SetMaxOpen(0)
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)), 1+written+1)
	})
}
