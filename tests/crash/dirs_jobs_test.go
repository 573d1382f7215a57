package crash

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// oldTasks names a topic and its queue.
const oldTasks = "tasks"

// hasOldJobs reports whether an archive has what fillOldJobs adds.
func hasOldJobs(version string) bool {
	return !strings.HasPrefix(version, "v1") && version != "v2-journal"
}

func oldJobsConfig() stream.QueueConfig {
	return stream.QueueConfig{
		Group: oldTasks, Topics: []string{oldTasks}, Lease: time.Hour, PerKey: 1, DedupWindow: oldDelay, KeepDead: oldDelay,
	}
}

// fillOldJobs adds a paused queue with a job in each state, which is its id, and leaves it open.
func fillOldJobs(t *testing.T, eng *stream.Engine) {
	ctx := hangContext(t)
	createTopic(t, eng, oldTasks, stream.TopicConfig{})
	for _, id := range []string{"finished", "dead", "retrying", "in-work"} {
		enqueueOldJob(t, eng, id, id)
	}
	q := kit.Must(eng.NewQueue(ctx, oldJobsConfig()))(t)
	ds := kit.Must(q.Receive(ctx, 4))(t)
	kit.Eq(t, "deliveries", len(ds), 4)
	kit.Check(t, errors.Join(
		q.Accept(ctx, ds[0]), q.Reject(ctx, errors.New("no such user"), ds[1]), q.Release(ctx, oldDelay, ds[2]),
	))

	enqueueOldJob(t, eng, "held", "retrying")
	enqueueOldJob(t, eng, "scheduled", "scheduled", stream.NotBefore(time.Now().Add(oldDelay)))
	enqueueOldJob(t, eng, "cancelled", "ready")
	enqueueOldJob(t, eng, "ready", "ready")
	jobs := eng.Jobs(oldTasks)
	kit.Eq(t, "cancelled", kit.Must(jobs.Cancel(ctx, stream.JobFilter{ID: "cancelled"}))(t), 1)
	kit.Check(t, jobs.Pause(ctx))
}

func enqueueOldJob(t *testing.T, eng *stream.Engine, id, key string, more ...stream.Header) {
	ctx := hangContext(t)
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(t)
	record := stream.Record{Topic: oldTasks, Key: []byte(key), Headers: append(more, stream.JobID(id))}
	kit.Must(p.ProduceSync(ctx, &record))(t)
	kit.Check(t, p.Close(ctx))
}

// listOldJobs returns offset, id, state and attempts of the jobs, and the reasons of dead ones.
func listOldJobs(t *testing.T, eng *stream.Engine) (jobs []string) {
	t.Helper()
	for job, err := range eng.Jobs(oldTasks).List(hangContext(t), stream.JobFilter{}) {
		kit.Check(t, err)
		text := fmt.Sprintf("%d %q %v #%d", job.Offset, job.ID, job.State, job.Attempts)
		if job.State == stream.JobDead {
			text += " " + job.LastError
		}
		jobs = append(jobs, text)
	}
	return jobs
}

// wantOldJobs checks the queue of fillOldJobs. A kill has used an attempt of the job in work, and Close has not.
func wantOldJobs(t *testing.T, eng *stream.Engine, killed bool) {
	t.Helper()
	q := kit.Must(eng.Admin().Groups(hangContext(t), oldTasks))(t)[0].Queue
	kit.Eq(t, "F15: PerKey, DedupWindow, KeepDead, paused", fmt.Sprint(q.PerKey, q.DedupWindow, q.KeepDead, q.Paused),
		fmt.Sprint(1, oldDelay, oldDelay, true))
	inWork := `3 "in-work" ready #0`
	if killed {
		inWork = `3 "in-work" ready #1`
	}
	kit.Eq(t, "F15: jobs", listOldJobs(t, eng), []string{
		`1 "dead" dead #1 no such user`, `2 "retrying" retrying #1`, inWork, `4 "held" held #0`,
		`5 "scheduled" scheduled #0`, `7 "ready" ready #0`,
	})
	kit.Eq(t, "F15: the accepted job", kit.Must(eng.Jobs(oldTasks).Get(hangContext(t), "finished"))(t).State,
		stream.JobFinished)
}

// resumeOldJobs runs all jobs of fillOldJobs. Their ids still block duplicates, and the held job follows its key.
func resumeOldJobs(t *testing.T, eng *stream.Engine) {
	ctx, jobs := hangContext(t), eng.Jobs(oldTasks)
	enqueueOldJob(t, eng, "finished", "again")
	enqueueOldJob(t, eng, "scheduled", "again")
	q := kit.Must(eng.NewQueue(ctx, oldJobsConfig()))(t)
	kit.Eq(t, "F15: RunNow", kit.Must(jobs.RunNow(ctx, stream.JobFilter{All: true}))(t), 3)
	kit.Check(t, jobs.Resume(ctx))
	acceptOldJobs(ctx, t, q, 1, 2, 3, 5, 7)
	acceptOldJobs(ctx, t, q, 4)
	kit.Eq(t, "F15: jobs at the end", listOldJobs(t, eng), nil)
}

// acceptOldJobs receives the jobs at these offsets, in any order, and then accepts them.
func acceptOldJobs(ctx context.Context, t *testing.T, q stream.Queue, want ...int64) {
	t.Helper()
	var ds []*stream.Delivery
	for len(ds) < len(want) {
		ds = append(ds, kit.Must(q.Receive(ctx, 0))(t)...)
	}
	var got []int64
	for _, d := range ds {
		got = append(got, d.Offset)
	}
	slices.Sort(got)
	kit.Eq(t, "F15: offsets of the deliveries", got, want)
	kit.Check(t, q.Accept(ctx, ds...))
}

// A queue from before PerKey keeps its waiting, dead and running jobs when it is opened with one, and they take their
// places. (F15, G9)
//
// Release 2 has made the directory, and was killed. Its records have the keys "awdrrwdrrf", one letter each. Offset 0
// is accepted, 1 waits for 50 years, 2 is dead, 3 and 4 are in work, and the rest is unread.
func TestOldQueueGetsPerKey(t *testing.T) {
	ctx, home := hangContext(t), t.TempDir()
	kit.Check(t, unpack(filepath.Join("testdata", "queue-with-keys"+archiveExt), home))
	eng := openAt(t, filepath.Join(home, "killed"), stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	q := kit.Must(eng.NewQueue(ctx, oldJobsConfig()))(t)
	kit.Eq(t, "F15: jobs", listOldJobs(t, eng), []string{
		`1 "" retrying #1`, `2 "" dead #1 no such user`, `3 "" ready #1`, `4 "" held #1`, `5 "" held #0`,
		`6 "" ready #0`, `7 "" held #0`, `8 "" held #0`, `9 "" ready #0`,
	})
	acceptOldJobs(ctx, t, q, 3, 6, 9)
	for _, next := range []int64{4, 7, 8} {
		acceptOldJobs(ctx, t, q, next)
	}
	kit.Eq(t, "F15: RunNow", kit.Must(eng.Jobs(oldTasks).RunNow(ctx, stream.JobFilter{All: true}))(t), 2)
	acceptOldJobs(ctx, t, q, 1, 2)
	acceptOldJobs(ctx, t, q, 5)
	kit.Eq(t, "F15: jobs at the end", listOldJobs(t, eng), nil)
}

// A queue knows from its directory which jobs have snoozed. Offset 0 has, offset 1 was released, and both wait for 50
// years. (F15)
func TestOldQueueKnowsItsSnoozedJobs(t *testing.T) {
	ctx, home := hangContext(t), t.TempDir()
	kit.Check(t, unpack(filepath.Join("testdata", "snoozed-job"+archiveExt), home))
	eng := openAt(t, filepath.Join(home, "closed"), stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	q := kit.Must(eng.NewQueue(ctx, oldJobsConfig()))(t)
	kit.Eq(t, "F15: RunNow", kit.Must(eng.Jobs(oldTasks).RunNow(ctx, stream.JobFilter{All: true}))(t), 2)
	for range 2 {
		d := kit.Must(q.Receive(ctx, 1))(t)[0]
		kit.Eq(t, fmt.Sprint("F15: has snoozed, offset ", d.Offset), d.Snoozed, d.Offset == 0)
	}
}
