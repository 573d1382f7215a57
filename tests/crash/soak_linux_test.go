package crash

import (
	"bufio"
	"context"
	"flag"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var soak = flag.Duration("soak", 0,
	"how long TestSoak goes on, on each file system; 0: a few runs of the engine; .ci/run -long uses 30m")

// An engine runs for a long time on a small disk that another file fills and frees, with producers, readers, retention,
// compaction, deleted records, temporary topics and restarts. Only policies remove records, every error has an expected
// type, the process survives, and a closed engine has no file open or mapped. (A1 to A5, A10 to A12, B1, C1, E3, F2)
//
// Retention must remove no record early, and must notice changed settings and appends to a partition that was empty.
// Compaction must free a full disk. Producer state and snapshots must stay bounded. Resource usage is logged, every
// minute in the long form.
func TestSoak(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	for _, fs := range []FileSystem{Tmpfs(64 << 20), FileSystems()[0]} {
		t.Run(fs.Type, func(t *testing.T) {
			if args := childArgs(); args != nil {
				seed := kit.Must(strconv.ParseUint(args[1], 10, 64))(t)
				soakAt(t, args[0], random(seed, 31))
				return
			}
			if end, ok := t.Deadline(); ok && time.Until(end) < *soak+hang {
				t.Fatalf("-soak %v needs a -timeout that is longer", *soak)
			}
			first := kit.Seed(t)
			m := NewMount(t, fastDir(), fs)
			soakChild(t, m.Dir, first)
		})
	}
}

// soakChild is runInChild for runs of hours. The child has no time limit and exits with this process, and its output is
// forwarded immediately.
func soakChild(t *testing.T, dir string, seed uint64) {
	t.Helper()
	cmd := childCommand(t, nil, dir, strconv.FormatUint(seed, 10))
	cmd.Args = append(cmd.Args, "-test.timeout=0", "-soak="+soak.String())
	runtime.LockOSThread() // the signal is sent when the thread that started the child exits
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	kit.Check(t, err)
	cmd.Stderr = cmd.Stdout
	kit.Check(t, cmd.Start())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		t.Log(lines.Text())
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("the process of the engine: %v", err)
	}
}

const (
	soakLives     = 4  // engine runs in the plain form
	soakMostExtra = 10 // further runs, while an intended case is missing
	soakPart      = 64 << 10
	soakKeys      = 300
	soakAge       = 700 * time.Millisecond // retention by time
	soakBothAge   = 2 * soakAge            // the same for the topic that is also compacted
	soakRetained  = 1 << 20                // retention by bytes
	soakTombstone = 300 * time.Millisecond
	soakHang      = 15 * time.Minute // a longer run counts as hanging
)

// A soakKind is the cleanup policy of a topic.
type soakKind int

const (
	soakBytes     soakKind = iota // retention by size
	soakTime                      // retention by age
	soakTrimmed                   // DeleteRecords
	soakCompacted                 // compaction
	soakBoth                      // compaction and retention by age; the policy keeps changing
)

// dense reports whether a topic's offsets have no gaps.
func (k soakKind) dense() bool { return k <= soakTrimmed }

// soakTopics are the permanent topics, by kind; soakChurn is created and deleted.
var soakTopics = []string{"bytes", "time", "trimmed", "compacted", "both"}

const soakChurn = "churn"

func soakConfig(k soakKind) stream.TopicConfig {
	c := stream.TopicConfig{Partitions: 2, SegmentBytes: soakPart}
	switch k {
	case soakBytes:
		c.RetentionBytes = soakRetained
	case soakTime:
		c.Retention = soakAge
	case soakCompacted:
		c.Cleanup, c.DeleteRetention = stream.CleanupCompact, soakTombstone
		// Use a low ratio, because the leftover batches of hundreds of producers count as clean.
		c.Config = map[string]string{"min.cleanable.dirty.ratio": "0.02"}
	case soakBoth:
		c.Cleanup, c.DeleteRetention, c.Retention = stream.CleanupCompactDelete, soakTombstone, soakBothAge
	}
	return c
}

// A soaker is a directory and its workers, across runs of the engine.
type soaker struct {
	t       *testing.T
	dir     string
	r       *rand.Rand
	eng     *stream.Engine
	book    *soakModel
	filler  *filler
	figures soakUsage

	written, synced, async, all, named *soakSender

	commits    map[stream.TopicPartition]ledgerCommit // of the group
	generation atomic.Int64                           // of the temporary topic

	made    bool          // the topics exist
	under   bool          // in this run the engine is closed while the workers are active
	closing atomic.Bool   // Close has been called
	ops     atomic.Int64  // producer operations in this run
	tick    chan struct{} // signaled every soakTick operations
	dueAt   int64         // due is closed at this many operations
	due     chan struct{}
	counts  soakCounts
	passes  sync.Map // partition → *atomic.Int64: how often it has been compacted
}

// soakCounts show that the intended cases occurred.
type soakCounts struct {
	lives, sent, read, full, expired, compacted, trimmed, made, commits, rebuilt atomic.Int64
}

// missing returns the intended cases that have not occurred.
func (c *soakCounts) missing() (cases []string) {
	for what, n := range map[string]*atomic.Int64{
		"full disk": &c.full, "retention": &c.expired, "compaction": &c.compacted, "trim": &c.trimmed, "commit": &c.commits,
	} {
		if n.Load() == 0 {
			cases = append(cases, what)
		}
	}
	return cases
}

func soakAt(t *testing.T, dir string, r *rand.Rand) {
	s := &soaker{
		t: t, dir: filepath.Join(dir, "data"), r: r, book: newSoakModel(), commits: map[stream.TopicPartition]ledgerCommit{},
		tick: make(chan struct{}, 1),
	}
	s.filler = newFiller(t, filepath.Join(dir, "filler"), true)
	for _, x := range []struct {
		sender **soakSender
		role   string
	}{{&s.written, "written"}, {&s.synced, "synced"}, {&s.async, "async"}, {&s.all, "all"}, {&s.named, "named"}} {
		*x.sender = &soakSender{role: x.role, last: map[stream.TopicPartition]int64{}, may: map[stream.TopicPartition]int64{}}
	}
	begin := time.Now()
	for last := false; !last && !t.Failed(); {
		n := s.counts.lives.Add(1)
		last = *soak == 0 && n == soakLives || *soak > 0 && time.Since(begin) >= *soak
		s.runEngine(last)
	}
	// What a few runs meet depends on the seed and on scheduling.
	for extra := 0; extra < soakMostExtra && len(s.counts.missing()) > 0 && !t.Failed(); extra++ {
		s.counts.lives.Add(1)
		s.runEngine(true)
	}
	s.figures.report(t)
	c := &s.counts
	t.Logf("%d runs: %d records sent, %d read, %d appends met a full disk, %d commits, %d times segments expired, %d "+
		"compactions, %d trims, %d topics made, %d indexes rebuilt",
		c.lives.Load(), c.sent.Load(), c.read.Load(), c.full.Load(), c.commits.Load(), c.expired.Load(), c.compacted.Load(),
		c.trimmed.Load(), c.made.Load(), c.rebuilt.Load())
	for _, what := range c.missing() {
		t.Errorf("there was no %s", what)
	}
}

// runEngine opens the engine, runs the workers, compares and closes it. Or it closes the engine under the workers,
// reopens it and compares.
func (s *soaker) runEngine(last bool) {
	ctx, cancel := context.WithTimeout(s.t.Context(), soakHang)
	defer cancel()
	s.open(ctx)
	s.checkCommits(ctx)
	if chance(s.r, 0.3) {
		s.check(ctx)
	}
	s.under = !last && chance(s.r, 0.4)
	s.work(ctx)
	s.filler.leaveFree(1 << 40)
	if s.under {
		s.open(ctx)
		s.checkCommits(ctx)
	}
	s.check(ctx)
	if last || chance(s.r, 0.2) {
		s.awaitPolicies(ctx)
	}
	s.figures.open(s)
	if err := s.eng.Close(); err != nil {
		s.t.Errorf("F2: close: %v", err)
	}
	s.figures.closed(s)
}

func (s *soaker) open(ctx context.Context) {
	pick := func(of ...int64) int64 { return of[s.r.IntN(len(of))] }
	o := stream.Options{
		SyncInterval:  time.Duration(pick(1, 20, 1000)) * time.Millisecond,
		CleanInterval: time.Duration(pick(20, 100)) * time.Millisecond,
		CleanRate:     pick(-1, 0, 4<<20),
		CleanMemory:   pick(0, 2<<10), // too little for all keys
		Events:        s.events(),
	}
	s.closing.Store(false)
	s.eng = openAt(s.t, s.dir, o)
	for k, name := range soakTopics {
		if !s.made {
			createTopic(s.t, s.eng, name, soakConfig(soakKind(k)))
		}
	}
	s.made = true
	infos, err := s.eng.Admin().Topics(ctx)
	if err != nil {
		s.t.Fatalf("A10: topics: %v", err)
	}
	infos = slices.DeleteFunc(infos, func(i stream.TopicInfo) bool {
		return i.Name == soakChurn || slices.Contains(soakTopics, i.Name)
	})
	if len(infos) > 0 {
		s.t.Errorf("A10: topics that were never created: %+v", infos)
	}
}

// events counts expected events and reports unexpected ones.
func (s *soaker) events() stream.Events {
	bad := func(format string, args ...any) { s.t.Errorf("event: "+format, args...) }
	return stream.Events{
		TailCut:      func(tp stream.TopicPartition, end, n int64, q string) { bad("A1: %v: %d bytes cut at %d", tp, n, end) },
		Corrupt:      func(err *stream.CorruptError) { bad("A4: %v", err) },
		MetaFailed:   func(err error) { bad("F2: metadata store: %v", err) },
		IndexRebuilt: func(stream.TopicPartition, int64, error) { s.counts.rebuilt.Add(1) },
		OffsetClamped: func(g string, tp stream.TopicPartition, from, to int64) {
			bad("E3: %s %v: %d is now %d", g, tp, from, to)
		},
		Quarantined: func(tp stream.TopicPartition, file, to string, why error) { bad("A8: %v: %s: %v", tp, file, why) },
		StrayDirectory: func(from, to string) {
			bad("A10: %s is now %s", from, to)
		},
		PartitionState: func(tp stream.TopicPartition, state stream.PartitionState, err error) {
			if state == stream.PartitionFailed || state == stream.PartitionDamaged {
				bad("F2: %v is %v: %v", tp, state, err)
			}
		},
		Expired: func(stream.TopicPartition, int, int64, int64) { s.counts.expired.Add(1) },
		Compacted: func(tp stream.TopicPartition, _, _, _, _ int64) {
			s.counts.compacted.Add(1)
			passes, _ := s.passes.LoadOrStore(tp, new(atomic.Int64))
			passes.(*atomic.Int64).Add(1)
		},
	}
}

// work runs all workers until the producers finish. With under, the engine is closed halfway.
func (s *soaker) work(ctx context.Context) {
	n := between(s.r, 200, 1500)
	if *soak > 0 {
		n *= 1 + s.r.IntN(8)
	}
	s.ops.Store(0)
	s.dueAt, s.due = 1+s.r.Int64N(int64(3*n)), make(chan struct{})
	done := make(chan struct{}) // closed when the producers have finished
	var producers, others sync.WaitGroup
	start := func(wg *sync.WaitGroup, do func(r *rand.Rand)) {
		own := random(s.r.Uint64(), 32)
		wg.Go(func() { do(own) })
	}
	for _, produce := range []func(ctx context.Context, r *rand.Rand, n int){
		s.sendWritten, s.sendSynced, s.sendAsync, s.sendAll, s.sendNamed,
	} {
		start(&producers, func(r *rand.Rand) { produce(ctx, r, n) })
	}
	for _, do := range []func(ctx context.Context, r *rand.Rand, done <-chan struct{}){
		s.follow, s.reread, s.reread, s.trim, s.observe, s.churn, s.alter, s.fill,
	} {
		start(&others, func(r *rand.Rand) { do(ctx, r, done) })
	}
	if s.under {
		others.Go(func() {
			select {
			case <-s.due:
			case <-done: // the producers stopped early
			}
			s.closing.Store(true)
			if err := s.eng.Close(); err != nil {
				s.t.Errorf("F2: close under work: %v", err)
			}
		})
	}
	producers.Wait()
	close(done)
	others.Wait()
}

// countOps counts producer operations, which pace the filler.
func (s *soaker) countOps(n int) {
	now := s.ops.Add(int64(n))
	before := now - int64(n)
	if before < s.dueAt && now >= s.dueAt {
		close(s.due)
	}
	if now/soakTick != before/soakTick {
		select {
		case s.tick <- struct{}{}:
		default:
		}
	}
}

// soakTick is how many operations make a tick.
const soakTick = 100

// fill fills and frees the disk as another program would.
func (s *soaker) fill(_ context.Context, r *rand.Rand, done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-s.tick:
		}
		if chance(r, 0.2) {
			s.filler.move(r)
		}
	}
}

// expected reports whether the caller should continue: err is nil or of one of the given kinds. It returns false
// silently while the engine closes. Any other error breaks F2.
func (s *soaker) expected(what string, err error, kinds ...error) bool {
	switch {
	case err == nil:
		return true
	case s.closing.Load() && oneOf(err, stream.ErrClosed, stream.ErrOutcomeUnknown):
		return false
	case oneOf(err, kinds...):
		return true
	}
	s.t.Errorf("F2: %s: %v", what, err)
	return false
}

func (s *soaker) partition(r *rand.Rand) stream.TopicPartition {
	return part(soakTopics[r.IntN(len(soakTopics))], int32(r.IntN(2)))
}
