package keeper_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

var mail, poison = job.Kind[int]{Name: "mail", Topic: "jobs"}, job.Kind[int]{Name: "poison", Topic: "jobs"}

func (in *instance) openJobs() *job.Queue {
	config := job.Config{Name: "q", Workers: 4, Queue: stream.QueueConfig{Topics: []string{"jobs"}}}
	return kit.Must(job.Open(in.site.Context(), in, config))(in.site)
}

// Its neighbours die with it twice, and survive (G6).
func TestJobThatKillsWorkersOfItsKind(t *testing.T) {
	for attempts, wantKills := range map[int]int{1: 3, 3: 3, 4: 4} {
		onSite(t, func(s *site) {
			poison := poison
			poison.MaxAttempts = attempts
			producer := s.connect().openJobs()
			kit.Must(poison.Enqueue(s.Context(), producer, 1, stream.JobID("poison")))(s)
			kit.Must(poison.Enqueue(s.Context(), producer, 0, stream.JobID("neighbour")))(s)
			kills := 0
			for range 6 {
				in := s.connect()
				q := in.openJobs()
				ctx, kill := context.WithTimeout(s.Context(), time.Minute)
				poison.Handle(q, func(_ context.Context, j *job.Job[int]) error {
					if j.Args == 1 {
						in.isCutOff.Store(true)
						kills++
						kill()
					}
					time.Sleep(time.Second)
					return nil
				})
				_ = q.Run(ctx)
				kill()
				_ = in.Close()
			}
			kit.Eq(s, "kills", kills, wantKills)
			s.wantJob("poison", stream.JobDead, attempts)
			kit.Eq(s, "neighbour", kit.Must(producer.Jobs().Get(s.Context(), "neighbour"))(s).Outcome, stream.JobAccepted)
		})
	}
}

func TestKindsOutliveTheServer(t *testing.T) {
	onSite(t, func(s *site) {
		q := s.connect().openJobs()
		mail.Handle(q, func(context.Context, *job.Job[int]) error { return nil })
		go q.Run(s.Context())
		kit.Must(poison.Enqueue(s.Context(), q, 0, stream.JobID("other")))(s)
		kit.Advance(time.Second)
		s.cutPower()
		s.start()
		kit.Advance(time.Minute)
		kit.Must(mail.Enqueue(s.Context(), q, 0, stream.JobID("own")))(s)
		s.wantJob("own", stream.JobFinished, 1)
		s.wantJob("other", stream.JobReady, 0)
	})
}
