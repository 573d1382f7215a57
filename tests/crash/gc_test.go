package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/stream"
)

// gcJobs is the number of jobs in a history of TestGCSurvivesEveryCut.
const gcJobs = 45

// A power cut after any operation of a GC run loses no open or dead job, shows no aborted one, and brings back no job
// whose record is gone. The next GC run finishes the work. (A15)
func TestGCSurvivesEveryCut(t *testing.T) {
	random := kit.Rand(t)
	for round := range kit.Rounds(1, 30) {
		// The first segment goes whole, and the rest is rewritten.
		h := gcHistory{dead: 12 + random.IntN(10), open: 25 + random.IntN(20), inTransactions: round%2 == 0}
		sim := vfs.NewSim(random.Uint64())
		if round%4 == 3 {
			sim.UseWindowsRules()
		}
		seed := random.Uint64()
		var images []*vfs.Sim
		synctest.Test(t, func(t *testing.T) { images = h.play(t, sim, seed) })
		for i, image := range images {
			synctest.Test(t, func(t *testing.T) {
				if err := h.check(t, image, i%4 == 0); err != nil {
					t.Fatalf("%v (round %d, cut %d of %d)", err, round, i, len(images))
				}
			})
		}
	}
}

// gcHistory is a topic whose jobs are numbered by their values. All but two are accepted.
type gcHistory struct {
	dead, open     int
	inTransactions bool
}

var gcQueue = stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Workers: 1, DrainTimeout: time.Millisecond}

// play returns the disk after a cut at each operation from the first accepted job on.
func (h gcHistory) play(t *testing.T, sim *vfs.Sim, seed uint64) (images []*vfs.Sim) {
	ctx := t.Context()
	eng := kit.Must(stream.Open(engineDir, internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
	defer func() { kit.Check(t, eng.Close()) }()
	kit.Check(t, eng.Admin().CreateTopic(ctx, "jobs", stream.TopicConfig{SegmentBytes: 1 << 10}))
	h.produce(t, eng)

	q := kit.Must(eng.NewQueue(ctx, gcQueue))(t)
	var deliveries []*stream.Delivery
	for len(deliveries) < gcJobs {
		deliveries = append(deliveries, kit.Must(q.Receive(ctx, 0))(t)...)
	}
	kit.Check(t, q.Reject(ctx, nil, deliveries[h.dead]))
	kit.Check(t, q.Release(ctx, 5*time.Minute, deliveries[h.open]))
	rest := slices.Concat(deliveries[:h.dead], deliveries[h.dead+1:h.open], deliveries[h.open+1:])
	kit.Check(t, q.Release(ctx, 0, rest...))

	// Run does not wait until an accept is durable, so the GC run that follows at once has to.
	handled := make(chan struct{}, gcJobs)
	go q.Run(ctx, func(context.Context, *stream.Delivery) error {
		handled <- struct{}{}
		return nil
	})
	for range rest {
		<-handled
	}
	synctest.Wait()

	var mu sync.Mutex
	sim.OnOp(func(op vfs.Op) {
		mu.Lock()
		defer mu.Unlock()
		images = append(images, sim.Cut(vfs.Cut{Seed: seed + uint64(op.N), Keep: -1}))
	})
	kit.Check(t, eng.Admin().AlterTopic(ctx, "jobs", map[string]string{"runnel.delete.finished": "true"}))
	kit.Advance(3 * time.Minute)
	sim.OnOp(nil)
	kit.Check(t, eng.Verify(ctx, func(d *stream.CorruptError) { t.Errorf("A15: after garbage collection: %v", d) }))
	return images
}

func (h gcHistory) produce(t *testing.T, eng *stream.Engine) {
	ctx := t.Context()
	job := func(n int) *stream.Record { return &stream.Record{Topic: "jobs", Value: fmt.Appendf(nil, "%040d", n)} }
	if !h.inTransactions {
		p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(t)
		for n := range gcJobs {
			kit.Must(p.ProduceSync(ctx, job(n)))(t)
		}
		return
	}
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "t"}))(t)
	for n := 0; n < gcJobs; n += 5 {
		aborted := kit.Must(p.Begin(ctx))(t)
		kit.Must(aborted.ProduceSync(ctx, job(gcJobs)))(t)
		kit.Check(t, aborted.Abort(ctx))
		committed := kit.Must(p.Begin(ctx))(t)
		for i := range 5 {
			kit.Must(committed.ProduceSync(ctx, job(n+i)))(t)
		}
		kit.Check(t, committed.Commit(ctx))
	}
}

// check opens an image, perhaps after a repair, lets the queue finish all that is open, and looks at what is left.
func (h gcHistory) check(t *testing.T, image *vfs.Sim, repair bool) error {
	ctx := t.Context()
	found, err := findings(ctx, offline.Check, image)
	if err != nil || slices.ContainsFunc(found, isDamage) {
		return fmt.Errorf("A15: the closed directory is damaged: %v, %v", found, err)
	}
	if repair {
		kit.Must(findings(ctx, offline.Repair, image))(t)
	}
	eng := kit.Must(stream.Open(engineDir, internals.OnFS(image, stream.Options{MinFree: -1, CleanInterval: 5 * time.Minute})))(t)
	defer func() { kit.Check(t, eng.Close()) }()
	kit.Check(t, eng.Admin().AlterTopic(ctx, "jobs", map[string]string{"runnel.delete.finished": "true"}))
	ran := jobsOf(t, eng, gcQueue, 6*time.Minute)
	if removed := eng.Metrics().Queues["q"].Removed; removed > 0 || !slices.Contains(ran, h.open) {
		return fmt.Errorf("A15: %d unfinished jobs were removed; job %d was open, and %v ran", removed, h.open, ran)
	}

	time.Sleep(11 * time.Minute)
	later := gcQueue
	later.Group = "later"
	if left := jobsOf(t, eng, later, time.Second); !slices.Equal(left, []int{h.dead}) {
		return fmt.Errorf("A15: job %d is dead, and the log has %v", h.dead, left)
	}
	return nil
}

// jobsOf accepts what a queue delivers for some time, and returns the numbers of those jobs.
func jobsOf(t *testing.T, eng *stream.Engine, c stream.QueueConfig, d time.Duration) (jobs []int) {
	q := kit.Must(eng.NewQueue(t.Context(), c))(t)
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	for {
		deliveries, err := q.Receive(ctx, 0)
		if errors.Is(err, context.DeadlineExceeded) {
			return jobs
		}
		kit.Check(t, err)
		for _, d := range deliveries {
			jobs = append(jobs, kit.Must(strconv.Atoi(string(d.Value)))(t))
		}
		kit.Check(t, q.Accept(t.Context(), deliveries...))
	}
}
