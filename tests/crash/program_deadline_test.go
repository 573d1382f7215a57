package crash

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// A queue takes many rounds to cancel a backlog of jobs with one deadline. Their children must not start meanwhile. The model of a
// user's program has too few deadlines at a time for that. (G27)
func TestNoChildStartsWhileDeadlinesPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		eng := kit.Must(stream.Open(engineDir, internals.OnFS(newDisk(1), stream.Options{MinFree: -1, Logger: flowLogger})))(t)
		defer func() { kit.Check(t, eng.Close()) }()
		shrinkQueues(eng, 1)
		config := job.Config{Name: "jobs", Workers: 4, Logger: flowLogger, Topic: stream.TopicConfig{Partitions: 3}}
		q := kit.Must(job.Open(t.Context(), eng, config))(t)
		defer func() { kit.Check(t, q.Close(t.Context())) }()

		deadline := time.Now().Add(time.Minute)
		campaign, mail := job.Kind[int]{Name: "campaign"}, job.Kind[int]{Name: "mail"}
		var sent atomic.Int64
		mail.Handle(q, func(context.Context, *job.Job[int]) error {
			sent.Add(1)
			return nil
		})
		campaign.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
			record, err := mail.Record(q, j.Args, stream.JobID(fmt.Sprint("mail", j.Args)), stream.NotBefore(deadline))
			if err == nil {
				_, err = job.All[struct{}](ctx, "mails", record)
			}
			return err
		})
		for i := range 30 {
			kit.Must(campaign.Enqueue(t.Context(), q, i, stream.JobID(fmt.Sprint("campaign", i)), stream.NotAfter(deadline)))(t)
		}
		go func() { _ = q.Run(t.Context()) }()

		kit.Advance(2 * time.Minute)
		kit.Eq(t, "mails after the deadline", sent.Load(), 0)
		for open, err := range q.Jobs().List(t.Context(), stream.JobFilter{}) {
			t.Errorf("%s is still %v: %v", open.ID, open.State, err)
		}
	})
}
