package move_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// After any history of a queue, and any failed switches, the target lists the source's jobs. From then on the same calls have
// the same results on both, and the moved jobs have the same tokens.
func TestFullQueuesAsAModel(t *testing.T) {
	runQueueModel(t, kit.Rounds(1, 8), nil)
}

// runQueueModel moves to the client that connect returns. Without that, it moves to a fake cluster that fails now and then.
func runQueueModel(t *testing.T, rounds int, connect func(*testing.T) stream.Client) {
	first := kit.Seed(t)
	for seed := first; seed < first+uint64(rounds) && !t.Failed(); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withPair(t, func(p *pair) {
				m := &queueModel{pair: p, rand: rand.New(rand.NewPCG(seed, 0)), target: p.dst, seed: seed}
				if connect != nil {
					m.target = connect(p.T)
				}
				m.run()
			})
		})
	}
}

// Each step begins at a whole minute, and each wait ends near the middle of one. So it does not matter that the target is slower.
func minutesAndAHalf(n int) time.Duration { return time.Duration(n)*time.Minute + 30*time.Second }

func sleepToNextMinute() { time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute))) }

var queuePartitions = []stream.TopicPartition{t0, {Topic: "u"}, {Topic: "u", Partition: 1}}

const (
	modelIDs                = 12
	stepsBefore, stepsAfter = 40, 16 // the switch
	recordsPerStep          = 1000   // at most
)

type queueModel struct {
	model
	seed   uint64
	target stream.Client
	config stream.QueueConfig
}

func (m *queueModel) run() {
	m.config = stream.QueueConfig{
		Group: "q", Topics: []string{"t", "u"}, Workers: 200, MaxAttempts: 3, PerKey: m.n(3),
		DeadLetter:   []string{"", "dead"}[m.n(2)],
		DedupWindow:  []time.Duration{0, minutesAndAHalf(10), minutesAndAHalf(90)}[m.n(3)],
		KeepFinished: []time.Duration{0, minutesAndAHalf(10), minutesAndAHalf(90)}[m.n(3)],
		KeepDead:     []time.Duration{0, minutesAndAHalf(20)}[m.n(2)],
	}
	streamtest.CreateTopic(m, m.src, "dead", 1)
	kit.Check(m, m.src.Admin().CreateTopic(m.ctx, "u", stream.TopicConfig{Partitions: 2, DeleteFinished: true, SegmentBytes: 1024}))
	kit.Check(m, m.open(m.src).Close(m.ctx))

	crashAt := m.n(stepsBefore)
	for n := range stepsBefore {
		sleepToNextMinute()
		m.program(m.src, n).step()
		if n == crashAt {
			m.crash()
		}
		m.disturb()
	}
	sleepToNextMinute()
	m.switchOver()

	for n := range stepsAfter {
		m.onBoth(stepsBefore+n, (*program).list)
		m.onBoth(stepsBefore+n, (*program).step)
	}
	m.onBoth(stepsBefore+stepsAfter, (*program).list)
}

func (m *queueModel) open(c stream.Client) stream.Queue {
	return kit.Must(c.NewQueue(m.ctx, m.config))(m)
}

// crash restarts the source while it has jobs in work.
func (m *queueModel) crash() {
	ctx, cancel := context.WithTimeout(m.ctx, time.Second)
	defer cancel()
	_, _ = m.open(m.src).Receive(ctx, 3) // there may be none
	m.src = streamtest.Restart(m, m.src)
}

// disturb may copy, delete the first records, or try a switch that fails after the import.
func (m *queueModel) disturb() {
	switch m.n(30) {
	case 0:
		kit.Must(move.Run(m.ctx, move.Local{Engine: m.src}, m.target, move.Options{FullQueues: true}))(m)
	case 1, 2:
		tp := queuePartitions[m.n(len(queuePartitions))]
		end := kit.Must(m.src.Admin().EndOffsets(m.ctx, tp))(m)[tp].Offset
		kit.Check(m, m.src.Admin().DeleteRecords(m.ctx, map[stream.TopicPartition]int64{tp: end / 2}))
	case 3:
		m.failSwitchAt("import done")
	}
}

func (m *queueModel) switchOver() {
	m.dst.hook = func(string) error {
		if m.n(40) == 0 {
			return errInjected
		}
		return nil
	}
	err := errInjected
	for errors.Is(err, errInjected) {
		m.dst.deliver()
		_, err = move.Run(m.ctx, move.Local{Engine: m.src}, m.target, fullSwitch)
	}
	kit.Check(m, err)
	m.dst.hook = func(string) error { return nil }

	// An open queue does its work when that is due, and not in the order in which lookups ask for it.
	for _, c := range []stream.Client{m.src, m.target} {
		q := m.open(c)
		m.Cleanup(func() { kit.Check(m, q.Close(context.Background())) })
	}
}

// onBoth has source and target do the same at the same time, and compares what they have seen.
func (m *queueModel) onBoth(n int, do func(*program)) {
	sleepToNextMinute()
	source, target := m.program(m.src, n), m.program(m.target, n)
	var wg sync.WaitGroup
	wg.Go(func() { do(source) })
	wg.Go(func() { do(target) })
	wg.Wait()
	if !slices.Equal(source.seen, target.seen) {
		m.Fatalf("step %d with %+v\nonly at the source:\n%s\nonly at the target:\n%s", n, m.config,
			linesNotIn(source.seen, target.seen), linesNotIn(target.seen, source.seen))
	}
}

func linesNotIn(lines, others []string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(lines), func(l string) bool { return slices.Contains(others, l) }), "\n")
}

// program does one step on one side. Its choices depend only on the seed and on the number of the step.
type program struct {
	*pair
	config  stream.QueueConfig
	client  stream.Client
	jobs    *stream.Jobs
	rand    *rand.Rand
	records int // the number of the last one
	seen    []string
}

func (m *queueModel) program(c stream.Client, step int) *program {
	if fake, ok := c.(*fakeCluster); ok {
		c = fake.Engine
	}
	return &program{
		pair: m.pair, config: m.config, client: c, jobs: stream.JobsOf(c, "q"),
		rand: rand.New(rand.NewPCG(m.seed, uint64(step+1))), records: recordsPerStep * step,
	}
}

func (p *program) see(what ...any) { p.seen = append(p.seen, strings.TrimSpace(fmt.Sprintln(what...))) }

func (p *program) later() time.Time {
	return time.Now().Truncate(time.Minute).Add(minutesAndAHalf(p.rand.IntN(30)))
}

func (p *program) step() {
	id := fmt.Sprint(p.rand.IntN(modelIDs))
	switch p.rand.IntN(12) {
	case 0:
		p.see(p.jobs.Cancel(p.ctx, stream.JobFilter{ID: id}))
	case 1:
		p.see(p.jobs.RunNow(p.ctx, stream.JobFilter{ID: id}))
	case 2:
		p.see(p.jobs.Signal(p.ctx, id, "signal", []byte(id)) == nil)
	case 3, 4, 5, 6:
		p.work()
	default:
		p.produce()
	}
}

// record returns a plain job. All jobs of one number have the same partition and key.
func (p *program) record(number int) stream.Record {
	p.records++
	tp := queuePartitions[number%len(queuePartitions)]
	return stream.Record{
		Topic: tp.Topic, Partition: tp.Partition, Key: [][]byte{[]byte("a"), []byte("b"), []byte("c"), nil}[number%4],
		Value: fmt.Appendf(nil, "%06d", p.records),
	}
}

func (p *program) produce() {
	config := stream.ProducerConfig{TransactionalID: "x", Partitioner: stream.ManualPartitioner()}
	producer := kit.Must(p.client.NewProducer(p.ctx, config))(p)
	defer producer.Close(p.ctx)
	tx := kit.Must(producer.Begin(p.ctx))(p)
	for range p.rand.IntN(7) {
		number := p.rand.IntN(modelIDs)
		id := stream.JobID(fmt.Sprint(number))
		due := stream.NotBefore(p.later())
		headers := [][]stream.Header{nil, {due}, {id}, {id}, {id, due}, {id, due, stream.Replace(5 * time.Minute)}}[p.rand.IntN(6)]
		for range 1 + p.rand.IntN(3) {
			r := p.record(number)
			r.Headers = headers
			kit.Must(tx.ProduceSync(p.ctx, &r))(p)
		}
	}
	if p.rand.IntN(5) == 0 {
		kit.Check(p, tx.Abort(p.ctx))
	} else {
		kit.Check(p, tx.Commit(p.ctx))
	}
}

// work starts all jobs that are ready, and then ends their attempts one by one.
func (p *program) work() {
	type attempt struct {
		*stream.Delivery
		result chan error
	}
	started := make(chan attempt, p.config.Workers)
	q := kit.Must(p.client.NewQueue(p.ctx, p.config))(p)
	ctx, cancel := context.WithTimeout(p.ctx, time.Second)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = q.Run(ctx, func(_ context.Context, d *stream.Delivery) error { // it returns the error of ctx
			a := attempt{d, make(chan error)}
			started <- a
			return <-a.result
		})
	})
	time.Sleep(2 * time.Second)

	var attempts []attempt
	for len(started) > 0 {
		attempts = append(attempts, <-started)
	}
	slices.SortFunc(attempts, func(a, b attempt) int { return bytes.Compare(a.Value, b.Value) })
	for _, a := range attempts {
		p.see(string(a.Value), a.ID, a.Attempt, headerKeys(a.Headers))
		if kit.Must(strconv.Atoi(string(a.Value)))(p) < recordsPerStep*stepsBefore { // later records differ in their places
			p.see(string(a.Value), a.Token())
		}
		a.result <- p.handle(a.Delivery)
		time.Sleep(100 * time.Millisecond)
	}
	wg.Wait()
	kit.Check(p, q.Close(p.ctx))
}

func (p *program) handle(d *stream.Delivery) error {
	switch p.rand.IntN(9) {
	case 0:
		return stream.Reject(fmt.Errorf("rejected %s", d.Value))
	case 1, 2:
		kit.Check(p, d.Save(p.ctx, fmt.Sprint("step ", d.Attempt), d.Value))
		return stream.RetryAfter(time.Until(p.later()), errInjected)
	case 3:
		return stream.Suspend(p.later())
	case 4:
		for range 2 {
			child := p.record(p.rand.IntN(3))
			child.Key = child.Value // a race with its parent for a slot could end either way
			child.Headers = []stream.Header{stream.Child(string(child.Value))}
			kit.Check(p, d.Save(p.ctx, "children", nil, child))
		}
		return stream.Suspend(time.Time{})
	case 5, 6:
		kit.Check(p, d.Finish(p.ctx, append([]byte("result of "), d.Value...)))
	}
	return nil
}

// list sees all that Jobs shows, except offsets and the order of the history.
func (p *program) list() {
	for job, err := range p.jobs.List(p.ctx, stream.JobFilter{}) {
		kit.Check(p, err)
		p.see(describeJob(job), string(job.Value), job.Due.Truncate(time.Minute).Unix(), headerKeys(job.Headers))
		if job.HasNotes {
			p.see(string(job.Value), kit.Must(internals.NotesOf(p.ctx, p.jobs, job))(p))
			for child, err := range internals.ChildrenOf(p.ctx, p.jobs, job) {
				child.Offset = 0
				p.see(child, err)
			}
		}
	}
	unfinished := len(p.seen)
	for job, err := range p.jobs.List(p.ctx, stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
		kit.Check(p, err)
		if p.config.KeepFinished == 0 { // either side may have deleted the record
			job.Value = nil
		}
		p.see(describeJob(job), string(job.Value))
	}
	slices.Sort(p.seen[unfinished:])
	for id := range modelIDs {
		job, err := p.jobs.Get(p.ctx, fmt.Sprint(id))
		p.see("get", describeJob(job), err)
	}
}

func headerKeys(headers []stream.Header) (keys []string) {
	for _, h := range headers {
		keys = append(keys, h.Key)
	}
	return keys
}

func describeJob(j stream.Job) string {
	return fmt.Sprintf("%s-%d id=%s %v %v attempts=%d %q result=%q suspended=%t ended=%s", j.Topic, j.Partition, j.ID, j.State,
		j.Outcome, j.Attempts, j.LastError, j.Result, j.Suspended, j.Ended.UTC().Format("15:04"))
}
