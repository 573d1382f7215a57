package crash

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// queueKills is the number of kills -9 of a child process that works off a queue.
func queueKills() int { return kit.Rounds(2, 100) }

const (
	queueChildEnv     = "RUNNEL_QUEUE_CHILD"
	queueKillAttempts = 3
	queueKillWorkers  = 6
)

// With kill -9 at any moment, on a real disk, attempts only rise, a durable accept is final, and every record ends
// accepted or dead. (G1, G4, G5)
func TestQueueKill(t *testing.T) {
	run, m := newQueueLoop(t, queueKillWorkload)
	m.maxAttempts = queueKillAttempts
	killQueueChildren(t, run, m)
}

// killQueueChildren kills one child after the other, lets the last one finish, and checks the directory.
func killQueueChildren(t *testing.T, run *loopRun, m *queueKillModel) {
	rounds := queueKills() + 1
	round, err := run.runRounds(1, rounds, func(round int) error {
		at := crashPoint{lines: between(run.r, 1, []int{10, 150}[run.r.IntN(2)]), hang: time.Minute}
		if round == rounds {
			at.lines = math.MaxInt
		} else if chance(run.r, 0.3) { // possibly before the engine is open
			at.after = time.Duration(between(run.r, 1, 40_000)) * time.Microsecond
		}
		m.idle = false
		_, err := run.runChild(round, at, nil)
		return err
	})
	t.Logf("%+v, %d dead", *run.stats, len(m.dead))
	if err != nil {
		t.Fatalf("kill %d, directory %s: %v", round, run.dir, err)
	}
	kit.Eq(t, "G1: the last child finishes", m.idle, true)
}

// A record that kills its process becomes dead. The records that were in work with it are accepted, even if these
// crashes have used all their attempts. (G6)
func TestQueuePoisonKillsItsProcess(t *testing.T) {
	for _, maxAttempts := range []int{1, 2, 3, 5} {
		t.Run(fmt.Sprint(maxAttempts), func(t *testing.T) {
			if maxAttempts != 2 && os.Getenv(queueChildEnv) == "" {
				kit.Slow(t)
			}
			shared := min(2, maxAttempts) // crashes with all records in work
			run, m := newQueueLoop(t, poisonWorkload(maxAttempts, shared))
			m.maxAttempts = maxAttempts
			for round := 1; !m.idle; round++ {
				kit.Must(run.runChild(round, crashPoint{lines: math.MaxInt, hang: time.Minute}, nil))(t)
				// Each crash halves the poison candidates, and the last one runs alone.
				if limit := max(maxAttempts, shared+bits.Len(queueKillWorkers)+1); round > limit && !m.idle {
					t.Fatalf("G6: child %d crashes too", round)
				}
			}
			crashes := m.starts - 1
			kit.Eq(t, "G6: it has had its attempts, and one alone", crashes >= max(maxAttempts, shared+1), true)
			kit.Check(t, m.check(run.dir, nil, true))
			kit.Eq(t, "G6: accepted records", len(m.accepted), queueKillWorkers-1)
			kit.Eq(t, "G6: dead records", len(m.dead), 1)
			kit.Eq(t, "G6: the dead record", string(m.dead[0].Value), "poison")
			kit.Eq(t, "G4: its attempts", m.dead[0].Attempts, crashes)
		})
	}
}

// newQueueLoop returns a loop whose children run the calling test. In a child it runs work and does not return.
func newQueueLoop(t *testing.T, work ChildWorkload) (*loopRun, *queueKillModel) {
	if env := os.Getenv(queueChildEnv); env != "" {
		runAsChild(env, work)
	}
	l := newLoop(t, queueChildEnv, kit.Seed(t), 0, "-test.run", "^"+t.Name()+"$")
	m := &queueKillModel{
		attempts: map[queuePosition]int{}, accepted: map[queuePosition]bool{}, durable: map[queuePosition]bool{},
	}
	// Only the last round is checked, so every other recovery is a child's and may be killed.
	return &loopRun{Loop: l, r: random(l.Seed, 20), stats: &m.stats, dir: killDir(t), want: m, fullEvery: 1}, m
}

// A queueChild works off a queue. A job's value says what its handler does. Its lines are those of a child, with:
//
//	read PARTITION FROM TO ATTEMPT   a handler has started
//	done PARTITION OFFSET            it is about to return nil
//	commit PARTITION OFFSET          the accept of the record before this offset is durable
//	done                             the queue is idle
type queueChild struct {
	*child
	producer stream.Producer
	q        stream.Queue
}

// openQueueChild completes the settings of the queue.
func openQueueChild(ctx context.Context, base *child, config stream.QueueConfig) (c *queueChild, err error) {
	c = &queueChild{child: base}
	if c.eng, err = openKill(c.dir); err != nil {
		return nil, fmt.Errorf("A1: open: %w", err)
	}
	if err := c.ensureTopic(ctx, "a", stream.TopicConfig{Partitions: 2, SegmentBytes: 64 << 10}); err != nil {
		return nil, err
	}
	c.line("ready")
	c.producer, err = c.eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return nil, err
	}
	config.Group, config.Topics, config.Workers = queueName, []string{"a"}, queueKillWorkers
	config.Backoff = func(int) time.Duration { return time.Millisecond }
	config.Interceptors = []stream.ConsumerInterceptor{c}
	c.q, err = c.eng.NewQueue(ctx, config)
	return c, err
}

func (c *queueChild) OnConsume([]stream.Record) {}

func (c *queueChild) OnCommit(o stream.Offsets) {
	for tp, next := range o {
		c.line("commit %d %d", tp.Partition, next.Offset)
	}
}

func (c *queueChild) enqueue(ctx context.Context, r *rand.Rand, record stream.Record) stream.Receipt {
	record.Topic, record.Partition = "a", r.Int32N(2)
	record.Acks = []stream.Acks{stream.AcksWritten, stream.AcksSynced}[r.IntN(2)]
	got, err := c.producer.ProduceSync(ctx, &record)
	c.reportError(err)
	if err == nil {
		c.line("record %d %d 0", got.Partition, got.Offset)
	}
	return got
}

func (c *queueChild) run(ctx context.Context, handle func(*stream.Delivery) error) {
	err := c.q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
		c.line("read %d %d %d %d", d.Partition, d.Offset, d.Offset+1, d.Attempt)
		err := handle(d)
		if err == nil {
			c.line("done %d %d", d.Partition, d.Offset)
		}
		return err
	})
	if !errors.Is(err, stream.ErrClosed) {
		c.reportError(err)
	}
}

// finish waits until the queue is idle, and closes the engine.
func (c *queueChild) finish(ctx context.Context) error {
	err := errors.Join(awaitQueue(ctx, c.eng, isFinished, time.Millisecond, time.Minute), c.eng.Close())
	if err == nil {
		c.line("done")
	}
	return err
}

// queueKillWorkload produces jobs while it works them off.
func queueKillWorkload(base *child, r *rand.Rand) error {
	ctx := context.Background()
	c, err := openQueueChild(ctx, base, stream.QueueConfig{MaxAttempts: queueKillAttempts})
	if err != nil {
		return err
	}
	go c.run(ctx, func(d *stream.Delivery) error {
		switch value := string(d.Value); {
		case value == "rejected":
			return stream.Reject(errors.New(value))
		case value == "failing", value == "flaky" && d.Attempt == 1:
			return errors.New(value)
		case value == "slow":
			kit.Pause(ctx, 5*time.Millisecond)
		}
		return nil
	})
	for range 40 {
		value := []string{"quick", "quick", "slow", "flaky", "failing", "rejected"}[r.IntN(6)]
		c.enqueue(ctx, r, stream.Record{Value: []byte(value)})
	}
	return c.finish(ctx)
}

// poisonWorkload has one job for each worker. In the first shared rounds all are in work when one kills the process.
func poisonWorkload(maxAttempts, shared int) ChildWorkload {
	return func(base *child, r *rand.Rand) error {
		ctx := context.Background()
		c, err := openQueueChild(ctx, base, stream.QueueConfig{MaxAttempts: maxAttempts})
		if err != nil {
			return err
		}
		self, err := os.FindProcess(os.Getpid())
		if err != nil {
			return err
		}
		if c.round == 1 {
			for _, i := range r.Perm(queueKillWorkers) {
				c.enqueue(ctx, r, stream.Record{Value: []byte([]string{"poison", "neighbour"}[min(i, 1)])})
			}
		}
		var started sync.WaitGroup
		started.Add(queueKillWorkers)
		go c.run(ctx, func(d *stream.Delivery) error {
			if c.round <= shared {
				started.Done()
				started.Wait()
			}
			if string(d.Value) == "poison" {
				c.reportError(self.Kill())
			} else if c.round > shared {
				return nil
			}
			select {}
		})
		return c.finish(ctx)
	}
}

// A queueKillModel is what the children of a queue have reported.
type queueKillModel struct {
	maxAttempts       int
	starts            int      // of a child
	ends              [2]int64 // of the acknowledged records, by partition
	attempts          map[queuePosition]int
	accepted, durable map[queuePosition]bool
	idle              bool
	dead              []stream.Job // as of the last check
	stats             LoopStats
}

func (m *queueKillModel) onPowerCut() {}

func (m *queueKillModel) onLine(l childLine) (err error) {
	at := queuePosition{queueParts[l.partition], l.offset}
	switch l.kind {
	case "ready":
		m.starts++
	case "record":
		m.stats.Acked++
		m.ends[l.partition] = l.offset + 1
	case "read":
		m.stats.Delivered++
		var skip, attempt int
		_, err = fmt.Sscan(l.text, &skip, &skip, &skip, &attempt)
		if m.durable[at] {
			return fmt.Errorf("G5: %v is delivered after a durable accept", at)
		}
		if attempt <= m.attempts[at] || attempt > m.maxAttempts+m.starts-1 { // only a kill gives one more
			return fmt.Errorf("G4: %v has attempt %d after attempt %d", at, attempt, m.attempts[at])
		}
		m.attempts[at] = attempt
		delete(m.accepted, at)
	case "commit":
		m.stats.Commits++
		at.offset--
		m.durable[at] = true
	case "done":
		if m.idle = l.text == ""; !m.idle {
			_, err = fmt.Sscan(l.text, &at.Partition, &at.offset)
			m.accepted[at] = true
		}
	}
	return err
}

// view opens the directory, and checks that it has the acknowledged records.
func (m *queueKillModel) view(dir string) (v queueView, err error) {
	eng, err := openKill(dir)
	if err != nil {
		return v, fmt.Errorf("A1: open: %w", err)
	}
	v, err = viewQueue(context.Background(), eng, func() {}, queueParts[:2]...)
	if err := errors.Join(err, eng.Close()); err != nil {
		return v, err
	}
	m.stats.Checks++
	m.dead = v.dead
	for p, end := range m.ends {
		n := len(v.records[queueParts[p]])
		m.stats.Records += n
		if int64(n) < end {
			return v, fmt.Errorf("A1: partition %d has %d of %d records", p, n, end)
		}
	}
	return v, nil
}

// check expects a finished queue.
func (m *queueKillModel) check(dir string, _ *rand.Rand, _ bool) error {
	v, err := m.view(dir)
	if err != nil {
		return err
	}
	dead := map[queuePosition]bool{}
	for _, d := range v.dead {
		at := positionOf(&d.Record)
		dead[at] = true
		rejected := d.LastError == "rejected" && string(d.Value) == d.LastError
		if m.durable[at] || d.LastError == "" || d.Attempts < m.attempts[at] || !rejected && d.Attempts < m.maxAttempts {
			return fmt.Errorf("G1: %v (%s, attempt %d, accepted: %t) is dead after %d attempts: %q",
				at, d.Value, m.attempts[at], m.durable[at], d.Attempts, d.LastError)
		}
	}
	for _, rs := range v.records {
		for _, r := range rs {
			if at := positionOf(&r); !m.accepted[at] && !dead[at] {
				return fmt.Errorf("G1: %v (%s) is neither accepted nor dead", at, r.Value)
			}
		}
	}
	return nil
}
