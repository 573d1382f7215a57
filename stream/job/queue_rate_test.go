package job_test

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// tenant has its arguments as its key.
var tenant = job.Kind[string]{Name: "tenant", Key: func(name string) string { return name }}

// startTimes has the times at which the jobs of each tenant have started.
type startTimes struct {
	mu    sync.Mutex
	times map[string][]time.Time
}

// handle has each job take a while, and every fifth fail once.
func (s *startTimes) handle(q *job.Queue, takes time.Duration) {
	tenant.Handle(q, func(_ ctxType, j *textJob) error {
		s.mu.Lock()
		s.times[j.Args] = append(s.times[j.Args], time.Now())
		s.mu.Unlock()
		time.Sleep(takes)
		if j.Attempt == 1 && j.Offset%5 == 0 {
			return stream.RetryAfter(0, errBroken)
		}
		return nil
	})
}

// check fails unless a tenant has had about that many starts, and never more in a second than the rate allows.
func (s *startTimes) check(r *rig, name string, rate float64, want int) {
	r.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	times := s.times[name]
	if len(times) < want*9/10 || len(times) > want*11/10 {
		r.Errorf("tenant %s has had %d starts, want about %d", name, len(times), want)
	}
	perSecond := int(math.Ceil(rate))
	for i := perSecond; i < len(times); i++ {
		if gap := times[i].Sub(times[i-perSecond]); gap.Seconds() < float64(perSecond)/rate-0.002 {
			r.Fatalf("tenant %s has had %d starts within %v", name, perSecond+1, gap)
		}
	}
}

func (r *rig) enqueueFor(name string, jobs int) {
	record := kit.Must(tenant.Record(r.q, name))(r)
	kit.Must(r.q.Producer().ProduceAll(r.Context(), slices.Repeat([]stream.Record{record}, jobs), nil))(r)
}

func TestRatePerKeyHoldsAcrossInstancesHoweverLongAJobTakes(t *testing.T) {
	kit.Slow(t)
	for _, c := range []struct {
		rate         float64
		perKey, want int
	}{{3, 0, 30}, {0.5, 0, 5}, {40, 0, 400}, {3, 2, 10}, {0.25, 1, 3}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			config := job.Config{Workers: 100, Queue: stream.QueueConfig{RatePerKey: c.rate, PerKey: c.perKey}}
			withRig(t, config, func(r *rig) {
				starts := &startTimes{times: map[string][]time.Time{}}
				r.enqueueFor("large", 1000)
				r.enqueueFor("other", 1000)
				second := kit.Must(job.Open(r.Context(), r.client, r.config))(r)
				for _, q := range []*job.Queue{r.q, second} {
					starts.handle(q, 2*time.Second)
					r.startQueue(q)
				}
				kit.Advance(10*time.Second - time.Millisecond)
				starts.check(r, "large", c.rate, c.want)
				starts.check(r, "other", c.rate, c.want)
			})
		})
	}
}

func TestRatePerKeyOutlastsARestartAndCanBeChanged(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{RatePerKey: 1.0 / 600}}, func(r *rig) {
		starts := &startTimes{times: map[string][]time.Time{}}
		r.enqueueFor("a", 100)
		for range 2 {
			starts.handle(r.q, 0)
			r.start()
			kit.Advance(time.Second)
			old := r.q
			r.powerCut()
			_ = old.Close(r.Context()) // or its rate would still count. In an engine it is closed already.
		}
		starts.handle(r.q, 0)
		r.start()
		kit.Advance(time.Minute) // a server holds to the rate of the workers from before the cut, which may rejoin
		r.stop()
		starts.check(r, "a", 1.0/600, 1)

		for _, c := range []struct {
			rate float64
			want int
		}{{1, 11}, {0, 120}} {
			r.config.Queue.RatePerKey = c.rate
			kit.Check(r, r.q.Close(r.Context()))
			r.open()
			starts.handle(r.q, 0)
			r.start()
			kit.Advance(10*time.Second - time.Millisecond)
			r.stop()
			starts.check(r, "a", 1000, c.want)
		}
	})
}

func TestLargeTenantHoldsUpNoOtherAndCostsNoMemory(t *testing.T) {
	runRig(t, backendtest.Engine, stream.Options{}, job.Config{Queue: stream.QueueConfig{RatePerKey: 2}}, func(r *rig) {
		jobs := kit.Size(100_000, 1_000_000)
		starts := &startTimes{times: map[string][]time.Time{}}
		starts.handle(r.q, 0)
		for range jobs / 10_000 {
			r.enqueueFor("large", 10_000)
		}
		r.enqueueFor("small", 10)
		before := kit.LiveHeap()
		r.start()
		kit.Advance(10*time.Second - time.Millisecond)
		starts.check(r, "large", 2, 20)
		starts.check(r, "small", 2, 12)
		kit.Eq(r, "held jobs", r.eng.Metrics().Queues["jobs"].Held > int64(jobs-100), true)
		if grown := kit.LiveHeap() - before; grown > 2<<20 {
			r.Errorf("the heap has grown by %d bytes", grown)
		}
	})
}

func TestRetryHoldsUpNoOtherJobWhenARateIsSet(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{PerKey: 1}}, func(r *rig) {
		run := func() {
			tenant.Handle(r.q, func(_ ctxType, j *textJob) error {
				if j.Offset == 0 {
					return stream.RetryAfter(day, errBroken)
				}
				r.record("other")
				return nil
			})
			r.start()
			kit.Advance(10 * time.Second)
		}
		r.enqueueFor("a", 3)
		run()
		r.config.Queue = stream.QueueConfig{RatePerKey: 1}
		r.deploy()
		run()
		r.wantEvents("other other")
	})
}
