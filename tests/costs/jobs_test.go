package costs

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func init() {
	features["a topic of 20 MB"] = topic
	features["a queue of 20 000 jobs"] = queue
	features["a full topic and a full queue"] = bounds
	features["500 workflows"] = workflows
	features["500 cron jobs"] = schedules
}

var chore = job.Kind[int]{Name: "chore"}

// topic has a retention, and a group that commits by itself.
func topic(s *scene) func(int) {
	eng := s.open(stream.Options{})
	kit.Check(s, eng.Admin().CreateTopic(s.Context(), "t", stream.TopicConfig{Partitions: 4, Retention: 30 * day}))
	s.fill(eng, "t", 20_000)
	consumer := kit.Must(eng.NewConsumer(s.Context(), stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest}))(s)
	var read atomic.Int64
	streamtest.Go(s, func(ctx context.Context) error {
		for _, err := range consumer.Records(ctx) {
			if err != nil {
				return err
			}
			read.Add(1)
		}
		return nil
	})
	p := kit.Must(eng.NewProducer(s.Context(), stream.ProducerConfig{}))(s)
	return func(i int) {
		kit.Eq(s, "records read", read.Load(), int64(20_000+i))
		kit.Must(p.ProduceSync(s.Context(), &stream.Record{Topic: "t", Value: s.noise(100)}))(s)
	}
}

// runChores runs a queue, and counts the jobs that have succeeded.
func (s *scene) runChores(eng *stream.Engine, handle func(context.Context, *job.Job[int]) error) (*job.Queue, *atomic.Int64) {
	q := kit.Must(job.Open(s.Context(), eng, job.Config{Name: "jobs"}))(s)
	done := new(atomic.Int64)
	chore.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
		err := handle(ctx, j)
		if err == nil {
			done.Add(1)
		}
		return err
	})
	streamtest.Go(s, q.Run)
	return q, done
}

func doNothing(context.Context, *job.Job[int]) error { return nil }

// queue has jobs with ids that are due in a month.
func queue(s *scene) func(int) {
	eng := s.open(stream.Options{CleanInterval: 10 * time.Minute}) // each round reads all the jobs, which would make the test slow
	q, done := s.runChores(eng, doNothing)
	records := make([]stream.Record, 20_000)
	for i := range records {
		records[i] = kit.Must(chore.Record(q, i, stream.JobID(fmt.Sprint(i)), stream.NotBefore(time.Now().Add(30*day))))(s)
	}
	streamtest.ProduceRecords(s, eng, records[0].Topic, records...)
	return func(i int) {
		kit.Eq(s, "jobs done", done.Load(), int64(i))
		kit.Must(chore.Enqueue(s.Context(), q, i, stream.JobID(fmt.Sprint("now ", i))))(s)
	}
}

// bounds keeps a topic of 20 MB and a queue of 20 000 jobs full, with a call that waits at each. An event makes room for those calls.
func bounds(s *scene) func(int) {
	eng := s.open(stream.Options{CleanInterval: 10 * time.Minute})
	ctx, admin := s.Context(), eng.Admin()
	for _, topic := range []string{"t", "jobs"} {
		kit.Check(s, admin.CreateTopic(ctx, topic, stream.TopicConfig{}))
		s.fill(eng, topic, 20_000)
	}
	kit.Must(admin.EnsureTopic(ctx, "t", stream.TopicConfig{MaxBacklogBytes: 20e6}))(s)
	q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, MaxOpenJobs: 20_000}))(s)
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(s)
	for _, topic := range []string{"t", "jobs"} {
		record := stream.Record{Topic: topic, Value: s.noise(1000)}
		streamtest.Go(s, func(ctx context.Context) (err error) {
			for err == nil {
				_, err = p.ProduceSync(ctx, &record)
			}
			return err
		})
	}
	return func(i int) {
		m := eng.Metrics()
		kit.Eq(s, "calls that wait", m.ByTopic["t"].Blocked+m.Queues["q"].Blocked, 2)
		kit.Check(s, admin.SetOffsets(ctx, "g", stream.Offsets{{Topic: "t"}: {Offset: int64(1000 + i)}}))
		kit.Check(s, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(s)...))
	}
}

// workflows have a step, and then sleep for a month. Those of the trickle sleep for a minute.
func workflows(s *scene) func(int) {
	q, done := s.runChores(s.open(stream.Options{}), func(ctx context.Context, j *job.Job[int]) error {
		if _, err := job.Try(ctx, "step", job.Retry{}, func(context.Context) (string, error) { return "done", nil }); err != nil {
			return err
		}
		return job.Sleep(ctx, "wait", time.Duration(j.Args)*time.Minute)
	})
	for range 500 {
		kit.Must(chore.Enqueue(s.Context(), q, int(30*day/time.Minute)))(s)
	}
	return func(i int) {
		kit.Eq(s, "workflows done", done.Load(), int64(i))
		kit.Must(chore.Enqueue(s.Context(), q, 1))(s)
	}
}

// schedules are due in June. The trickle is that of one more.
func schedules(s *scene) func(int) {
	eng := s.open(stream.Options{})
	q, done := s.runChores(eng, doNothing)
	scheduler := kit.Must(cron.Open(s.Context(), eng, cron.SchedulerConfig{Name: "s"}))(s)
	set := func(name, schedule string) {
		record := kit.Must(chore.Record(q, 0))(s)
		kit.Check(s, scheduler.Set(s.Context(), cron.Job{Name: name, Schedule: schedule}.WithRecord(record)))
	}
	for i := range 500 {
		set(fmt.Sprint(i), "0 3 1 6 *")
	}
	streamtest.Go(s, scheduler.Run)
	return func(i int) {
		kit.Eq(s, "ticks", done.Load(), int64(i))
		if i == 0 {
			set("often", "10,30,50 * * * *")
		}
	}
}
