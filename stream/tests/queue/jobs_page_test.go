package queue_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func placeOfJob(j stream.Job) string { return fmt.Sprint(j.Topic, "-", j.Partition, "@", j.Offset) }

// stirJobs adds plain and tracked jobs to five partitions of two topics, and answers some in every way.
func (r *queueRig) stirJobs(random *rand.Rand, q stream.Queue) {
	p := rig.NewProducer(r.t, r.direct(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	defer p.Close(r.ctx)
	places := []stream.TopicPartition{rig.Jobs0, rig.TP("more", 0), rig.TP("more", 1), rig.TP("more", 2), rig.TP("more", 3)}
	for range random.IntN(40) {
		to := places[random.IntN(len(places))]
		job := stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte("v")}
		if random.IntN(2) == 0 {
			job.Headers = append(job.Headers, stream.JobID(fmt.Sprint(random.Uint64())))
		}
		if random.IntN(3) == 0 {
			job.Key = fmt.Append(nil, random.IntN(3))
		}
		if random.IntN(4) == 0 {
			job.Headers = append(job.Headers, in(time.Duration(1+random.IntN(9))*time.Second))
		}
		kit.Must(p.ProduceSync(r.ctx, &job))(r.t)
	}
	r.awaitArrival()
	ctx, cancel := context.WithTimeout(r.ctx, time.Millisecond)
	defer cancel()
	deliveries, _ := q.Receive(ctx, 1+random.IntN(30))
	for _, d := range deliveries {
		time.Sleep(time.Duration(random.IntN(2)) * time.Millisecond)
		switch random.IntN(5) {
		case 0:
			r.ok(q.Accept(r.ctx, d))
		case 1:
			r.ok(q.Release(r.ctx, time.Duration(1+random.IntN(9))*time.Second, d))
		case 2:
			r.ok(q.Reject(r.ctx, fmt.Errorf("no user %d", random.IntN(9000)), d))
		case 3:
			r.ok(q.Reject(r.ctx, errors.New("card declined"), d))
		}
	}
	time.Sleep(time.Duration(random.IntN(3)) * time.Second)
}

func (r *queueRig) listJobs(f stream.JobFilter) (jobs []stream.Job) {
	for job, err := range r.jobsOf("q").List(r.ctx, f) {
		r.ok(err)
		jobs = append(jobs, job)
	}
	return jobs
}

// checkPages compares all pages of a state with List.
func (r *queueRig) checkPages(random *rand.Rand, state stream.JobState) {
	want := r.listJobs(stream.JobFilter{States: []stream.JobState{state}})
	var got []stream.Job
	for from := ""; ; {
		limit := 1 + random.IntN(1<<random.IntN(6))
		page, next, err := r.jobsOf("q").Page(r.ctx, state, from, limit)
		r.ok(err)
		got = append(got, page...)
		if len(page) > limit || len(got) > len(want) || next != "" && len(page) < limit {
			r.t.Fatalf("%v: a page has %d of %d jobs, all pages %d of %d", state, len(page), limit, len(got), len(want))
		}
		if from = next; from == "" {
			break
		}
	}
	switch state {
	case stream.JobScheduled, stream.JobRetrying:
		isSorted := slices.IsSortedFunc(got, func(a, b stream.Job) int { return a.Due.Compare(b.Due) })
		kit.Eq(r.t, state.String()+" by due time", isSorted, true)
	case stream.JobDead, stream.JobFinished:
		isSorted := slices.IsSortedFunc(got, func(a, b stream.Job) int { return a.Ended.Compare(b.Ended) })
		kit.Eq(r.t, state.String()+" by end", isSorted, true)
	}
	byPlace := func(a, b stream.Job) int { return cmp.Compare(placeOfJob(a), placeOfJob(b)) }
	slices.SortFunc(got, byPlace)
	slices.SortFunc(want, byPlace)
	kit.Eq(r.t, state.String()+" jobs", got, want)
}

func (r *queueRig) checkDeadCounts() {
	counts := kit.Must(internals.CountDead(r.ctx, r.jobsOf("q"), 1000))(r.t)
	total := 0
	for _, count := range counts {
		kit.Eq(r.t, count.ErrorKind, len(r.listJobs(stream.JobFilter{
			States: []stream.JobState{stream.JobDead}, ErrorKind: count.ErrorKind,
		})), count.Jobs)
		total += count.Jobs
	}
	kit.Eq(r.t, "dead jobs", total, len(r.listJobs(stream.JobFilter{States: []stream.JobState{stream.JobDead}})))
	isSorted := slices.IsSortedFunc(counts, func(a, b backend.DeadCount) int { return b.Jobs - a.Jobs })
	kit.Eq(r.t, "most frequent first", isSorted, true)
}

// Pages of any size hold the jobs that List yields, each once and in the promised order, also after a restart.
func TestJobPagesAsAModel(t *testing.T) {
	kit.Slow(t)
	random := kit.Rand(t)
	scenario := func(t *testing.T, r *queueRig) {
		r.keepFinishedRecords()
		rig.Create(t, r.direct(), "more", 4)
		config := stream.QueueConfig{
			Topics: []string{"jobs", "more"}, PerKey: random.IntN(3), Lease: time.Hour, DedupWindow: time.Hour,
		}
		q := r.queue(config)
		for range 4 {
			r.stirJobs(random, q)
			isRestart := random.IntN(4) == 0
			if isRestart {
				r.restart()
			}
			for state := stream.JobReady; state <= stream.JobFinished; state++ {
				r.checkPages(random, state)
			}
			r.checkDeadCounts()
			if isRestart {
				q = r.queue(config)
			}
		}
	}
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		rounds := kit.Rounds(6, 200)
		if kind.IsElected() { // each page takes several requests
			rounds = kit.Rounds(1, 10)
		}
		for range rounds {
			runQueueRig(t, kind, 0, scenario)
		}
	})
}

// A partition that gets its first retry after a restart counts time from another start than the others.
func TestRetriesOfPartitionsComeByDueTime(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "more", 1)
		config := stream.QueueConfig{Topics: []string{"jobs", "more"}}
		q := r.queue(config)
		r.ok(q.Release(r.ctx, 11*time.Minute, r.receive(q, 0, "0#1")...))
		time.Sleep(10 * time.Minute)
		r.restart()
		r.fill(rig.TP("more", 0), 1, 2)
		q = r.queue(config)
		r.ok(q.Release(r.ctx, 5*time.Minute, r.receive(q, 0, "1#1")...))
		from := ""
		for _, want := range []string{"0", "1"} {
			page, next, err := r.jobsOf("q").Page(r.ctx, stream.JobRetrying, from, 1)
			r.ok(err)
			kit.Eq(t, "job", string(page[0].Value), want)
			from = next
			r.restart()
		}
	})
}

func TestJobPagesRefuseBadArguments(t *testing.T) {
	withQueueRig(t, 3, func(t *testing.T, r *queueRig) {
		r.queue(stream.QueueConfig{})
		jobs := r.jobsOf("q")
		for _, bad := range []struct {
			state stream.JobState
			from  string
			limit int
		}{{stream.JobReady, "", 0}, {stream.JobReady, "", 100_001}, {0, "", 1}, {8, "", 1}, {stream.JobDead, "x", 1}} {
			_, _, err := jobs.Page(r.ctx, bad.state, bad.from, bad.limit)
			kit.Is(r.t, err, stream.ErrInvalidConfig)
		}
		_, err := internals.CountDead(r.ctx, jobs, 0)
		kit.Is(r.t, err, stream.ErrInvalidConfig)
		_, _, err = r.jobsOf("none").Page(r.ctx, stream.JobReady, "", 1)
		kit.Is(r.t, err, stream.ErrUnknownGroup)
	})
}

// A limited count sees the jobs that died first. A change by kind hits all of that kind, and no others.
func TestDeadJobsByKind(t *testing.T) {
	withQueueRig(t, 5, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		reasons := []string{"no user 1700", "declined", "no user 4711", "declined", "no user a@b"}
		for i, d := range slices.Backward(r.receive(q, 0, "0#1 1#1 2#1 3#1 4#1")) {
			r.ok(q.Reject(r.ctx, errors.New(reasons[i]), d))
			time.Sleep(time.Second)
		}
		count := func(limit int) string {
			return fmt.Sprint(kit.Must(internals.CountDead(r.ctx, r.jobsOf("q"), limit))(t))
		}
		kit.Eq(t, "all", count(5), "[{no user * 3} {declined 2}]")
		kit.Eq(t, "the first", count(3), "[{no user * 2} {declined 1}]")
		r.cancel(stream.JobFilter{ErrorKind: "no user"}, 0)
		r.cancel(stream.JobFilter{ErrorKind: "no user *"}, 3)
		r.jobs(stream.JobFilter{}, "1 dead", "3 dead")
	})
}

// Some partitions are explained as they are among all, for a queue and for a group. A missing topic always is.
func TestExplainSomePartitions(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 2, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.eng, "more", 3)
		r.queue(stream.QueueConfig{Topics: []string{"jobs", "more"}})
		c := rig.NewConsumer(t, r.eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"jobs", "more", "missing"}, Reset: stream.ResetEarliest,
		})
		rig.Poll(t, c, 1)
		some := []stream.TopicPartition{rig.TP("more", 1), rig.Jobs0, rig.TP("more", 1), rig.TP("more", 9)}
		for _, group := range []string{"q", "g"} {
			all := kit.Must(r.eng.Admin().Explain(r.ctx, group))(t)
			kit.Eq(t, "all", kit.Must(r.eng.Explain(r.ctx, group))(t), all)
			want := slices.DeleteFunc(all, func(x stream.Explanation) bool {
				return x.Topic != "missing" && !slices.Contains(some, x.TopicPartition)
			})
			kit.Eq(t, "some", kit.Must(r.eng.Explain(r.ctx, group, some...))(t), want)
		}
	})
}
