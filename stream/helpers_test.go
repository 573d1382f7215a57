package stream_test

import (
	"context"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.ShortForm())
	if dir := os.Getenv(lockChild); dir != "" {
		holdEngine(dir)
	}
	goleak.VerifyTestMain(backendtest.Main{M: m})
}

// ignoreBroker excuses the goroutine that waits for the process of -kafka.
var ignoreBroker = goleak.IgnoreAnyFunction("os/exec.(*Cmd).Wait")

// testDir is a directory on some file system, in which one engine is opened and closed repeatedly.
type testDir struct {
	t    *testing.T
	fs   vfs.FS   // for inspection; on a real disk the engine has its own
	sim  *vfs.Sim // fs, if it is the simulation
	disk bool
	dir  string
	eng  *stream.Engine
}

// onFileSystems runs fn on the heap, on a simulated disk and, with -long, under Windows' rules and on a real one.
func onFileSystems(t *testing.T, fn func(t *testing.T, g *testDir)) {
	t.Helper()
	t.Run("memory", func(t *testing.T) { (&testDir{t: t, fs: vfs.NewMemory(), dir: "/data"}).stand(fn) })
	t.Run("simulation", func(t *testing.T) { onSim(t, fn) })
	t.Run("windows", func(t *testing.T) {
		kit.Slow(t)
		sim := vfs.NewSim(1).UseWindowsRules()
		(&testDir{t: t, fs: sim, sim: sim, dir: "/data"}).stand(fn)
	})
	t.Run("disk", func(t *testing.T) {
		kit.Slow(t)
		(&testDir{t: t, fs: vfs.NewDisk(), disk: true, dir: t.TempDir()}).stand(fn)
	})
}

// onSim runs fn on a simulated disk, for tests that make it fail or wait.
func onSim(t *testing.T, fn func(t *testing.T, g *testDir)) {
	t.Helper()
	sim := vfs.NewSim(1)
	(&testDir{t: t, fs: sim, sim: sim, dir: "/data"}).stand(fn)
}

func (g *testDir) stand(fn func(t *testing.T, g *testDir)) {
	g.t.Helper()
	g.t.Cleanup(func() {
		g.close()
		kit.Check(g.t, g.fs.Close())
	})
	fn(g.t, g)
}

// open applies change to the options and opens the engine.
func (g *testDir) open(change ...func(*stream.Options)) *stream.Engine {
	g.t.Helper()
	o := stream.Options{FS: g.fs, MinFree: -1}
	if g.disk {
		o.FS = nil
	}
	for _, f := range change {
		f(&o)
	}
	g.eng = kit.Must(stream.Open(g.dir, &o))(g.t)
	return g.eng
}

// close closes the engine, if it is open, and checks for leaked goroutines.
func (g *testDir) close() {
	g.t.Helper()
	if g.eng == nil {
		return
	}
	kit.Check(g.t, g.eng.Close())
	g.eng = nil
	goleak.VerifyNone(g.t, ignoreBroker)
}

func (g *testDir) reopen(change ...func(*stream.Options)) *stream.Engine {
	g.t.Helper()
	g.close()
	return g.open(change...)
}

// segments returns the base offsets of a partition's segments.
func (g *testDir) segments(tp stream.TopicPartition) (bases []int64) {
	g.t.Helper()
	for _, i := range kit.Must(g.fs.List(path.Join(g.dir, "topics", tp.String())))(g.t) {
		if base, ok := strings.CutSuffix(i.Name, ".log"); ok {
			bases = append(bases, kit.Must(strconv.ParseInt(base, 10, 64))(g.t))
		}
	}
	slices.Sort(bases)
	return bases
}

// report is kit.Check for goroutines other than the test's own.
func report(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

func tp(topic string, partition int32) stream.TopicPartition {
	return stream.TopicPartition{Topic: topic, Partition: partition}
}

func create(t testing.TB, client stream.Client, topic string, partitions int) {
	t.Helper()
	kit.Check(t, client.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{Partitions: partitions}))
}

func newProducer(t testing.TB, client stream.Client, c stream.ProducerConfig) stream.Producer {
	t.Helper()
	return kit.Must(client.NewProducer(t.Context(), c))(t)
}

// newConsumer returns a consumer that does not wait for records unless c sets MaxWait.
func newConsumer(t testing.TB, client stream.Client, c stream.ConsumerConfig) stream.Consumer {
	t.Helper()
	if c.MaxWait == 0 {
		c.MaxWait = -1
	}
	return kit.Must(client.NewConsumer(t.Context(), c))(t)
}

// fill appends records with the values from, from+1, … to-1 to a partition.
func fill(t testing.TB, client stream.Client, to stream.TopicPartition, first, end int) {
	t.Helper()
	p := newProducer(t, client, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	var rs []stream.Record
	for i := first; i < end; i++ {
		rs = append(rs, stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte(strconv.Itoa(i))})
	}
	kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
	kit.Check(t, p.Close(t.Context()))
}

// poll returns the values of one Poll.
func poll(t testing.TB, c stream.Consumer, max int) []string {
	t.Helper()
	return values(kit.Must(c.Poll(t.Context(), max))(t))
}

func values(rs []stream.Record) []string {
	vs := []string{}
	for _, r := range rs {
		vs = append(vs, string(r.Value))
	}
	return vs
}

// readAll returns the records of a partition, from the first.
func readAll(t testing.TB, client stream.Client, tps ...stream.TopicPartition) (all []stream.Record) {
	t.Helper()
	c := newConsumer(t, client, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	kit.Check(t, c.Assign(tps...))
	for {
		rs := kit.Must(c.Poll(t.Context(), 0))(t)
		if len(rs) == 0 {
			kit.Check(t, c.Close(t.Context()))
			return all
		}
		all = append(all, rs...)
	}
}

// endOf returns the log end offset of a partition.
func endOf(t testing.TB, client stream.Client, p stream.TopicPartition) int64 {
	t.Helper()
	return kit.Must(client.Admin().EndOffsets(t.Context(), p))(t)[p].Offset
}

// committed returns the offset that c's group has committed, -1 if none.
func committed(t testing.TB, c stream.Consumer, p stream.TopicPartition) int64 {
	t.Helper()
	o, ok := kit.Must(c.Committed(context.Background(), p))(t)[p]
	if !ok {
		return -1
	}
	return o.Offset
}

// numbers returns the decimal forms of first, first+1, … end-1.
func numbers(first, end int) []string {
	vs := []string{}
	for i := first; i < end; i++ {
		vs = append(vs, strconv.Itoa(i))
	}
	return vs
}

const forever = 24 * time.Hour // longer than any test: a wait that has to be ended by something else

// A slowDisk is a simulated disk whose file syncs can be delayed. It holds no lock meanwhile, so it works in virtual
// time.
type slowDisk struct {
	*vfs.Sim
	wait atomic.Pointer[func(name string)]
}

func (d *slowDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return slowFile{f, d}, nil
}

func (d *slowDisk) Create(name string, limit int64) (vfs.File, error) {
	return d.wrap(d.Sim.Create(name, limit))
}
func (d *slowDisk) Open(name string, limit int64) (vfs.File, error) {
	return d.wrap(d.Sim.Open(name, limit))
}

// onSync runs fn before each sync of a log file, and the sync waits for it. nil removes the hook.
func (d *slowDisk) onSync(fn func(name string)) {
	if fn == nil {
		d.wait.Store(nil)
		return
	}
	d.wait.Store(&fn)
}

type slowFile struct {
	vfs.File
	d *slowDisk
}

func (f slowFile) Sync() error {
	if w := f.d.wait.Load(); w != nil && strings.HasSuffix(f.Name(), ".log") {
		(*w)(f.Name())
	}
	return f.File.Sync()
}

// hang makes syncs of log files wait until the returned function is called, which the test has to defer too.
func (d *slowDisk) hang() (release func()) {
	free := make(chan struct{})
	var once atomic.Bool
	release = func() {
		if once.CompareAndSwap(false, true) {
			d.onSync(nil)
			close(free)
		}
	}
	d.onSync(func(string) { <-free })
	return release
}

// onSlowDisk runs fn in virtual time with an engine on a slowDisk, without background syncs, and with a topic "a" that
// has some partitions. Each log takes its own syncs, as it does for large ends.
func onSlowDisk(t *testing.T, partitions int, fn func(t *testing.T, d *slowDisk, eng *stream.Engine)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Helper()
		d := &slowDisk{Sim: vfs.NewSim(1)}
		eng := kit.Must(stream.Open("/data", &stream.Options{FS: d, MinFree: -1, SyncInterval: forever}))(t)
		eng.Broker().SuspendJournal(true)
		defer func() {
			d.onSync(nil)
			d.Inject(nil)
			report(t, eng.Close())
		}()
		create(t, eng, "a", partitions)
		fn(t, d, eng)
	})
}

// An answer is the result that a callback got, and its time.
type answer struct {
	n   int // of the record
	rec stream.Receipt
	err error
	at  time.Duration // since the test began
}

// answers records callback results in order. Callbacks and the test call its methods in turn: nothing runs in a bubble
// that is blocked.
type answers struct {
	t     *testing.T
	begin time.Time
	list  chan answer
}

func newAnswers(t *testing.T) *answers {
	return &answers{t: t, begin: time.Now(), list: make(chan answer, 10000)}
}

// promise returns the callback for record n.
func (a *answers) promise(n int) func(stream.Receipt, error) {
	return func(rec stream.Receipt, err error) { a.list <- answer{n, rec, err, time.Since(a.begin)} }
}

// next waits for the next answer.
func (a *answers) next() answer { return <-a.list }

// some returns n answers.
func (a *answers) some(n int) (got []answer) {
	for range n {
		got = append(got, <-a.list)
	}
	return got
}

// none fails the test if there is an answer.
func (a *answers) none(when string) {
	a.t.Helper()
	select {
	case got := <-a.list:
		a.t.Fatalf("%s: record %d is answered after %v: %v, %v", when, got.n, got.at, got.rec, got.err)
	default:
	}
}
