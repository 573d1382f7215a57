package crash

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var backlogRecords = flag.Int("backlog", 10_000, "records that TestBacklogSurvivesCrashes works off")

const (
	backlogPartitions = 2
	backlogWorkers    = 64
	// backlogHang is how long one child may take.
	backlogHang = 10 * time.Minute
	// failsFirst is the value of a job whose first attempt fails.
	failsFirst = "fails first"
)

// A queue works off a long backlog although its process is killed, or loses power, again and again. Each job runs, no
// duplicate does, the jobs of a key keep their order, attempts only rise, and a durable accept is final.
// (G1, G4, G5, G8 to G10)
func TestBacklogSurvivesCrashes(t *testing.T) {
	if env := os.Getenv(queueChildEnv); env != "" {
		runAsChild(env, backlogWorkload)
	}
	kit.LongOnly(t, "slow, and mounts file systems")

	t.Run("kill", func(t *testing.T) {
		run, m := newBacklogLoop(t, killDir(t))
		crashBacklogChildren(t, run, m, func(round int, at crashPoint) error {
			_, err := run.runChild(round, at, nil)
			return err
		})
	})
	t.Run("power cut", func(t *testing.T) {
		fs := FileSystems()[0]
		fs.Bytes = 256<<20 + int64(*backlogRecords)<<10
		mount := NewMount(t, fastDir(), fs)
		run, m := newBacklogLoop(t, filepath.Join(mount.Dir, "data"))
		cuts := &cutState{loopRun: *run, mount: mount}
		crashBacklogChildren(t, run, m, func(round int, at crashPoint) error {
			plan := cuts.plan()
			plan.crashPoint = at
			err := cuts.follow(round, plan)
			if errors.Is(err, ErrNoMount) {
				t.Skip(err)
			}
			return err
		})
	})
}

// newBacklogLoop stores a backlog in dir, and returns a loop whose children work it off.
func newBacklogLoop(t *testing.T, dir string) (*loopRun, *backlogModel) {
	l := newLoop(t, queueChildEnv, kit.Seed(t), 0, "-test.run=^TestBacklogSurvivesCrashes$")
	m := &backlogModel{size: *backlogRecords, keys: map[int]*backlogKey{}}
	run := &loopRun{Loop: l, r: random(l.Seed, 21), stats: &m.stats, dir: dir, want: m}
	produceBacklog(t, run, m, m.size)
	return run, m
}

// produceBacklog stores the next records of the model durably. No child may be running.
func produceBacklog(t *testing.T, run *loopRun, m *backlogModel, count int) {
	eng := kit.Must(stream.Open(run.dir, &stream.Options{MinFree: -1}))(t)
	defer func() { kit.Check(t, eng.Close()) }()
	if len(m.records) == 0 {
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{Partitions: backlogPartitions}))
	}
	p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
	for count > 0 {
		records := make([]stream.Record, min(count, 10_000))
		for i := range records {
			records[i] = m.draw(run.r)
		}
		kit.Must(p.ProduceAll(t.Context(), records, nil))(t)
		count -= len(records)
	}
}

// crashBacklogChildren crashes children until the backlog is classified, and more while it drains. The last one finishes.
func crashBacklogChildren(t *testing.T, run *loopRun, m *backlogModel, crash func(round int, at crashPoint) error) {
	next := func(at crashPoint) {
		m.round++
		at.hang = backlogHang
		if err := crash(m.round, at); err != nil {
			t.Fatalf("crash %d, directory %s: %v", m.round, run.dir, err)
		}
	}

	// The children live ever longer, so that a slow machine gets to the end too.
	life := 50*time.Millisecond + time.Duration(m.size)*time.Microsecond
	for ; !m.isClassified; life += life / 20 {
		next(crashPoint{lines: math.MaxInt, after: time.Duration(1 + run.r.Int64N(int64(life)))})
	}
	whileClassifying, early := m.round-1, m.stats.Early

	// A job is about three lines. On average, each child gets an equal share of those that are left.
	for left := 10 + m.size/25_000; left > 0 && !m.isIdle; left-- {
		share := 3 * (m.jobs - m.succeeded) / (left + 1)
		next(crashPoint{lines: between(run.r, 1, 1+2*share)})
	}
	crashes := m.round

	// Most duplicates so far have met an open job. These need the ids of accepted jobs to have survived the crashes.
	produceBacklog(t, run, m, m.size/20)
	m.isIdle = false
	m.round++
	kit.Must(run.runChild(m.round, crashPoint{lines: math.MaxInt, hang: backlogHang}, nil))(t)
	t.Logf("%d jobs, %d duplicates; %d crashes: %d before the engine was open, %d while classifying, %d while draining",
		m.jobs, len(m.records)-m.jobs, crashes, early, whileClassifying-early, crashes-whileClassifying)
	t.Logf("%d starts, of which %d repeat a success", m.stats.Delivered, m.repeats)
	kit.Check(t, m.check(run.dir, nil, true))
}

// backlogWorkload works off the backlog. Its lines are those of a queueChild, except for:
//
//	record 0 0 0   all records are classified
func backlogWorkload(base *child, _ *rand.Rand) (err error) {
	ctx := context.Background()
	c := &queueChild{child: base}
	if c.eng, err = openKill(c.dir); err != nil {
		return fmt.Errorf("A1: open: %w", err)
	}
	c.line("ready")
	c.q, err = c.eng.NewQueue(ctx, stream.QueueConfig{
		Group: queueName, Topics: []string{"a"}, Workers: backlogWorkers,
		MaxAttempts: -1, PerKey: 1, DedupWindow: 1000 * time.Hour,
		Backoff:      func(int) time.Duration { return time.Millisecond },
		Interceptors: []stream.ConsumerInterceptor{c},
	})
	if err != nil {
		return err
	}
	go c.run(ctx, func(d *stream.Delivery) error {
		due, _ := strconv.ParseInt(headerOf(&d.Record, stream.HeaderDue), 10, 64)
		if early := due - time.Now().UnixMilli(); early > 0 {
			c.reportError(fmt.Errorf("G8: %v starts %d ms early", positionOf(&d.Record), early))
		}
		if string(d.Value) == failsFirst && d.Attempt == 1 {
			return errors.New(failsFirst)
		}
		return nil
	})

	// The queue knows that no job has this id only after it has classified all records.
	if _, err := c.eng.Jobs(queueName).Get(ctx, "no job's id"); !errors.Is(err, stream.ErrUnknownJob) {
		return fmt.Errorf("G10: Get of an unknown id: %w", err)
	}
	c.line("record 0 0 0")

	if err := errors.Join(awaitQueue(ctx, c.eng, isFinished, 50*time.Millisecond, backlogHang), c.eng.Close()); err != nil {
		return err
	}
	c.line("done")
	return nil
}

// A backlogModel checks the lines of the children as they come. Record n lies in partition n % backlogPartitions.
type backlogModel struct {
	size    int // of the backlog, in records; all later records are duplicates
	records []backlogRecord
	keys    map[int]*backlogKey
	round   int // of the child that runs

	jobs         int // records that are no duplicates
	succeeded    int // jobs
	repeats      int // starts of jobs that had succeeded
	isClassified bool
	isIdle       bool
	stats        LoopStats
}

// A backlogRecord is what was sent, and what has become of it.
type backlogRecord struct {
	id, key             int // key 0: none
	isDuplicate, hasDue bool
	failsFirst          bool

	attempt     int  // the last that has started
	succeededIn int  // the last round in which its handler has returned nil; 0: none
	isFinal     bool // its accept is known to be durable
}

// A backlogKey is the progress of the jobs of one key.
type backlogKey struct {
	last    int // the record that has started last
	highest int // the highest record that has started
}

// draw chooses the next record. The hot key has a fifth of the first tenth of the backlog, and a cold key about five jobs.
func (m *backlogModel) draw(r *rand.Rand) stream.Record {
	const hotKey = 1
	n := len(m.records)
	partition := n % backlogPartitions
	want := backlogRecord{id: n, hasDue: chance(r, 0.05), failsFirst: chance(r, 0.03)}
	if n >= m.size || n >= backlogPartitions && chance(r, 0.05) {
		// Within one partition it is certain which record of an id comes first.
		earlier := r.IntN(n/backlogPartitions)*backlogPartitions + partition
		want.id = m.records[earlier].id
		want.isDuplicate = true
	} else {
		m.jobs++
	}
	switch {
	case partition == 0 && n < m.size/10 && chance(r, 0.4):
		want.key = hotKey
	case chance(r, 0.5):
		want.key = (1+r.IntN(1+m.size/20))*backlogPartitions + partition
	}
	m.records = append(m.records, want)

	record := stream.Record{Topic: "a", Partition: int32(partition)}
	record.Headers = []stream.Header{stream.JobID(scatteredID(int64(want.id)))}
	if want.key != 0 {
		record.Key = fmt.Append(nil, want.key)
	}
	if want.failsFirst {
		record.Value = []byte(failsFirst)
	}
	if want.hasDue { // at some time during the test
		delay := time.Duration(r.IntN(m.size)) * 100 * time.Microsecond
		record.Headers = append(record.Headers, stream.NotBefore(time.Now().Add(delay)))
	}
	return record
}

func backlogNumber(partition int32, offset int64) int {
	return int(offset)*backlogPartitions + int(partition)
}

func (m *backlogModel) onPowerCut() {}

func (m *backlogModel) onLine(l childLine) error {
	switch l.kind {
	case "record":
		m.isClassified = true
	case "read":
		var skip, attempt int
		if _, err := fmt.Sscan(l.text, &skip, &skip, &skip, &attempt); err != nil {
			return err
		}
		return m.onStart(backlogNumber(l.partition, l.offset), attempt)
	case "commit":
		m.records[backlogNumber(l.partition, l.offset-1)].isFinal = true
	case "done":
		m.isIdle = l.text == ""
		return m.onSuccess(l)
	}
	return nil
}

// onLateLine notes only successes, because their accepts may have reached the disk.
func (m *backlogModel) onLateLine(l childLine) error {
	if l.kind != "done" {
		return nil
	}
	return m.onSuccess(l)
}

func (m *backlogModel) onSuccess(l childLine) error {
	if l.text == "" {
		return nil
	}
	if _, err := fmt.Sscan(l.text, &l.partition, &l.offset); err != nil {
		return err
	}
	n := backlogNumber(l.partition, l.offset)
	if m.records[n].succeededIn == 0 {
		m.succeeded++
	}
	m.records[n].succeededIn = m.round
	return nil
}

func (m *backlogModel) onStart(n, attempt int) error {
	r := &m.records[n]
	allowed := m.round // each crash may have used an attempt
	if r.failsFirst {
		allowed++
	}
	switch {
	case r.isDuplicate:
		return fmt.Errorf("G10: record %d runs, but repeats the id of record %d", n, r.id)
	case r.isFinal:
		return fmt.Errorf("G5: record %d runs after a durable accept", n)
	case r.succeededIn == m.round:
		return fmt.Errorf("G5: record %d runs after its success, without a crash", n)
	case attempt <= r.attempt || attempt > allowed:
		return fmt.Errorf("G4: record %d has attempt %d after attempt %d", n, attempt, r.attempt)
	}
	r.attempt = attempt
	m.stats.Delivered++
	if r.succeededIn != 0 {
		m.repeats++
	}
	return m.checkKey(n)
}

// checkKey checks the start of a job against the other jobs of its key.
func (m *backlogModel) checkKey(n int) error {
	r := &m.records[n]
	if r.key == 0 {
		return nil
	}
	k := m.keys[r.key]
	switch {
	case k == nil:
		m.keys[r.key] = &backlogKey{last: n, highest: n}
	case k.last == n: // a retry, or a crash has undone its success
	case m.records[k.last].succeededIn == 0:
		return fmt.Errorf("G9: records %d and %d of one key overlap", k.last, n)
	case n < k.highest && !r.hasDue:
		return fmt.Errorf("G9: record %d starts after record %d of its key", n, k.highest)
	default:
		// This start is durable, and so is the accept that has freed the slot.
		m.records[k.last].isFinal = true
		k.last = n
		k.highest = max(k.highest, n)
	}
	return nil
}

// check expects a finished queue.
func (m *backlogModel) check(dir string, _ *rand.Rand, _ bool) error {
	if !m.isIdle {
		return errors.New("G1: the last child has not finished")
	}
	for n, r := range m.records {
		if hasSucceeded := r.succeededIn != 0; hasSucceeded == r.isDuplicate {
			return fmt.Errorf("G1: record %d ends as %+v", n, r)
		}
	}

	eng, err := openKill(dir)
	if err != nil {
		return fmt.Errorf("A1: open: %w", err)
	}
	var damage []error
	err = eng.Verify(context.Background(), func(d *stream.CorruptError) { damage = append(damage, d) })
	return errors.Join(errors.Join(damage...), err, eng.Close())
}
