package job_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// load is what fills a small disk.
type load struct {
	argBytes, resultBytes int
	hasIDs                bool
	queues                int
	topic                 stream.TopicConfig
}

// smallDisk is an engine with the default options on a disk of a given size.
type smallDisk struct {
	*testing.T
	load
	size    int64
	disk    *vfs.Sim
	eng     *stream.Engine
	open    []*job.Queue
	sent    int
	handled atomic.Int64

	mu       sync.Mutex
	warnings []int // the jobs that each warning counts
}

var blob = job.Kind[[]byte]{Name: "blob"}

func withSmallDisk(t *testing.T, size int64, l load, fn func(d *smallDisk)) {
	synctest.Test(t, func(t *testing.T) {
		d := &smallDisk{T: t, load: l, size: size, disk: vfs.NewSim(1)}
		d.disk.SetFree(size)
		d.eng = kit.Must(stream.Open("/data", internals.OnFS(d.disk, stream.Options{Logger: slog.New(slog.NewTextHandler(d, nil))})))(t)
		t.Cleanup(func() { kit.Check(t, d.eng.Close()) })
		for n := range max(l.queues, 1) {
			config := job.Config{Name: fmt.Sprint("jobs", n), Workers: 8, Topic: l.topic}
			q := kit.Must(job.Open(t.Context(), d.eng, config))(t)
			blob.Handle(q, d.handle)
			d.open = append(d.open, q)
		}
		fn(d)
	})
}

var historyWarning = regexp.MustCompile(`level=WARN.*history.* jobs=(\d+)`)

// Write gets the logger's output.
func (d *smallDisk) Write(line []byte) (int, error) {
	if match := historyWarning.FindSubmatch(line); match != nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.warnings = append(d.warnings, kit.Must(strconv.Atoi(string(match[1])))(d))
	}
	return d.Output().Write(line)
}

var noises atomic.Uint64

// noise returns bytes that do not compress, and take about n in JSON.
func noise(n int) []byte {
	b := make([]byte, n*3/4)
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], noises.Add(1))
	_, _ = rand.NewChaCha8(seed).Read(b)
	return b
}

func (d *smallDisk) handle(ctx ctxType, j *job.Job[[]byte]) (err error) {
	if d.resultBytes > 0 {
		err = j.Finish(ctx, noise(d.resultBytes))
	}
	if err == nil {
		d.handled.Add(1)
	}
	return err
}

func (d *smallDisk) enqueue() (job.Ticket, error) {
	var headers []stream.Header
	if d.hasIDs {
		headers = append(headers, stream.JobID(fmt.Sprint("job ", d.sent)))
	}
	ticket, err := blob.Enqueue(d.Context(), d.open[d.sent%len(d.open)], noise(d.argBytes), headers...)
	if err == nil {
		d.sent++
	} else if !errors.Is(err, stream.ErrDiskFull) {
		d.Fatal(err)
	}
	return ticket, err
}

func (d *smallDisk) run() {
	for _, q := range d.open {
		streamtest.Go(d, q.Run)
	}
}

func (d *smallDisk) wantDrained() {
	d.Helper()
	kit.Advance(2 * time.Minute)
	kit.Eq(d, "jobs that have run", d.handled.Load(), int64(d.sent))
}

// history counts the finished jobs that are listed, and checks that the warnings have counted all others.
func (d *smallDisk) history() (jobs int) {
	d.Helper()
	for _, q := range d.open {
		for _, err := range q.Jobs().List(d.Context(), stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
			kit.Check(d, err)
			jobs++
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	dropped := 0
	for _, n := range d.warnings {
		dropped += n
	}
	d.Logf("%d of %d jobs are in the history, after %d warnings", jobs, d.sent, len(d.warnings))
	kit.Eq(d, "jobs in the history or in a warning", jobs+dropped, d.sent)
	return jobs
}

// eachLoad runs fn with a disk of 128 MiB and many kinds of jobs. The plain form has a smaller disk, larger jobs, and one kind.
func eachLoad(t *testing.T, fn func(d *smallDisk)) {
	size := kit.Size(100_000, 8000)
	for name, l := range map[string]load{
		"plain":          {argBytes: size},
		"ids":            {argBytes: size, hasIDs: true},
		"results":        {argBytes: size, resultBytes: size / 4},
		"large results":  {argBytes: size, resultBytes: 5 * size},
		"large segments": {argBytes: size, resultBytes: size / 10, hasIDs: true, topic: stream.TopicConfig{SegmentBytes: 64 << 20}},
		"two queues": {
			argBytes: size, resultBytes: size / 2, hasIDs: true, queues: 2, topic: stream.TopicConfig{Partitions: 4},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "results" {
				kit.LongOnly(t, "it fills a disk")
			}
			withSmallDisk(t, kit.Size[int64](64<<20, 128<<20), l, fn)
		})
	}
}

func TestBacklogThatFillsTheDiskDrains(t *testing.T) {
	kit.Slow(t)
	eachLoad(t, func(d *smallDisk) {
		for errOf(d.enqueue()) == nil {
		}
		d.run()
		d.wantDrained()
		kit.Eq(d, "the history keeps the last jobs", d.history() > 0, true)
		kit.Must(d.enqueue())(d)
	})
}

func TestHistoryGivesWayToASteadyProducer(t *testing.T) {
	kit.LongOnly(t, "it fills a disk twice")
	eachLoad(t, func(d *smallDisk) {
		d.run()
		began := time.Now()
		jobBytes := int64(d.argBytes + d.resultBytes)
		var tickets []job.Ticket
		for int64(d.sent)*jobBytes < 2*d.size {
			if int64(d.sent)*jobBytes < d.size/3 {
				kit.Eq(d, "warnings while there is room", len(d.warnings), 0)
			}
			ticket, err := d.enqueue()
			// GC keeps to CleanRate, also in each attempt to copy a large segment that does not fit yet.
			for refused := time.Now(); err != nil; ticket, err = d.enqueue() {
				kit.Eq(d, "Enqueue gets going again", time.Since(refused) < 10*time.Second, true)
				time.Sleep(time.Second)
				d.Log("refused for", time.Since(refused))
			}
			tickets = append(tickets, ticket)
			time.Sleep(5 * time.Millisecond)
		}
		d.wantDrained()

		kept := d.history()
		kit.Eq(d, "a warning a minute", len(d.warnings) <= len(d.open)*int(time.Since(began).Minutes()+1), true)
		if d.topic.SegmentBytes == 0 {
			kit.Eq(d, "the history still has a good part of the disk", int64(kept)*jobBytes > d.size/4, true)
		}
		if kept > 0 && !d.hasIDs {
			ctx := d.Context()
			kit.Says(d, tickets[d.sent-kept-1].Wait(ctx), stream.ErrUnknownJob, "")
			kit.Check(d, tickets[d.sent-kept].Wait(ctx))
		}
	})
}

// work enqueues jobs one after the other, and returns their tickets once they have run.
func (d *smallDisk) work(jobs int) (tickets []job.Ticket) {
	for range jobs {
		tickets = append(tickets, kit.Must(d.enqueue())(d))
		kit.Advance(time.Millisecond)
	}
	return tickets
}

// An append that is refused makes room by itself, in the histories of all queues by age, and also in a closed one.
func TestHistoryGivesWayToARefusedAppend(t *testing.T) {
	withSmallDisk(t, 32<<20, load{argBytes: 100_000, queues: 2}, func(d *smallDisk) {
		d.run()
		tickets := d.work(60)
		kit.Check(d, d.open[1].Close(d.Context()))
		d.open = d.open[:1]
		d.disk.SetFree(1 << 20)
		kit.Advance(time.Hour)
		kit.Eq(d, "warnings without work", len(d.warnings), 0)

		d.argBytes = 900_000
		kit.Says(d, errOf(d.enqueue()), stream.ErrDiskFull, "")
		kit.Advance(time.Second)
		d.open = append(d.open, kit.Must(job.Open(d.Context(), d.eng, job.Config{Name: "jobs1"}))(d))
		kit.Advance(time.Minute)
		kept := d.history()
		kit.Eq(d, "a part of the history is left", 0 < kept && kept < len(tickets), true)
		for n, q := range d.open {
			left := 0
			for range q.Jobs().List(d.Context(), stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
				left++
			}
			kit.Eq(d, "the share of a queue", left, (kept+n)/2)
		}
		kit.Must(d.enqueue())(d)
	})
}

// The history stays if its loss would let no append through, unless the jobs that end would take the last of the disk.
func TestHistoryOnADiskThatOthersHaveFilled(t *testing.T) {
	const megabyte = 1 << 20
	for _, c := range []struct {
		free        int64
		resultBytes int
		isKept      bool
	}{{32 * megabyte, 30_000, true}, {8 * megabyte, 100, true}, {8 * megabyte, 30_000, false}} {
		withSmallDisk(t, 2<<30, load{resultBytes: c.resultBytes}, func(d *smallDisk) { // MinFree is 64 MiB
			d.work(40)
			d.disk.SetFree(c.free)
			d.run()
			d.wantDrained()
			kit.Says(d, errOf(blob.Enqueue(d.Context(), d.open[0], noise(900_000))), stream.ErrDiskFull, "")
			kit.Advance(time.Minute)
			kit.Eq(d, "the history is whole", d.history() == d.sent, c.isKept)

			d.disk.SetFree(1 << 30)
			kit.Advance(time.Second)
			kit.Check(d, d.work(1)[0].Wait(d.Context()))
		})
	}
}

// The jobs that wait for room come first in the line, and only the backlog behind them can make it.
func TestLargeNextRecordsOnAFullDisk(t *testing.T) {
	kit.Slow(t)
	size, jobs := kit.Size[int64](32<<20, 128<<20), kit.Size(20, 200)
	withSmallDisk(t, size, load{argBytes: 20_000}, func(d *smallDisk) {
		q := d.open[0]
		var mails atomic.Int64
		flow.Handle(q, func(ctx ctxType, j *textJob) error {
			mails.Add(1)
			return j.Finish(ctx, nil, kit.Must(blob.Record(q, noise(500_000)))(d))
		})
		for range jobs {
			kit.Must(flow.Enqueue(d.Context(), q, "mail"))(d)
		}
		for errOf(d.enqueue()) == nil {
		}

		d.sent += jobs
		d.run()
		d.wantDrained()
		kit.Eq(d, "mails", mails.Load(), int64(jobs))
	})
}
