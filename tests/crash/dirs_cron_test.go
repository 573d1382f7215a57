package crash

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

var newSchedules = flag.String("newschedules", "",
	"name of a stored form of recurring jobs, such as v2: TestOldSchedules first makes its directory in testdata/schedules")

const oldSchedules = "testdata/schedules"

// schedulerAt opens the scheduler at noon of a day in January 2027.
func schedulerAt(t *testing.T, eng *stream.Engine, day int) *cron.Scheduler {
	now := func() time.Time { return time.Date(2027, time.January, day, 12, 0, 0, 0, time.UTC) }
	return kit.Must(cron.Open(t.Context(), eng, cron.SchedulerConfig{WallClock: now}))(t)
}

// awaitTicks runs a scheduler until the topic has n records, and returns them.
func awaitTicks(t *testing.T, eng *stream.Engine, s *cron.Scheduler, n int) (ticks []string) {
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- s.Run(ctx) }()
	defer func() { <-ended }()
	defer stop()
	config := stream.ConsumerConfig{Topics: []string{"jobs"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted}
	for r, err := range kit.Must(eng.NewConsumer(ctx, config))(t).Records(ctx) {
		kit.Check(t, err)
		tick, _ := cron.Tick(r)
		ticks = append(ticks, fmt.Sprintf("%s %s %s %s", tick.Format("Jan 2 15:04"), r.Key, r.Value, r.Headers[0].Value))
		if len(ticks) == n {
			break
		}
	}
	return ticks
}

func makeOldSchedules(t *testing.T, archive string) {
	dir := t.TempDir()
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "jobs", stream.TopicConfig{}))
	report := cron.Job{
		Name: "report", Schedule: "0 3 * * SAT#1,SUNL", Location: kit.Must(time.LoadLocation("Europe/Berlin"))(t),
		Topic: "jobs", Key: []byte("ann"), Value: []byte("pdf"), Headers: []stream.Header{{Key: "lang", Value: []byte("de")}},
		SkipIfOpen: true, MaxLateness: 12 * time.Hour,
	}
	s := schedulerAt(t, eng, 1)
	kit.Check(t, s.Set(t.Context(), report, cron.Job{Name: "removed", Schedule: "@daily", Topic: "jobs"}))
	kit.Check(t, s.Remove(t.Context(), "removed"))
	awaitTicks(t, eng, schedulerAt(t, eng, 2), 1)
	kit.Check(t, eng.Close())
	kit.Check(t, pack(dir, archive))
}

// The jobs of a scheduler that an earlier version has stored are listed, and go on after their last tick. (F15)
func TestOldSchedules(t *testing.T) {
	if *newSchedules != "" {
		makeOldSchedules(t, filepath.Join(oldSchedules, *newSchedules+archiveExt))
	}
	archives := kit.Must(filepath.Glob(filepath.Join(oldSchedules, "*"+archiveExt)))(t)
	kit.Eq(t, "there are archives", len(archives) > 0, true)
	for _, archive := range archives {
		dir := t.TempDir()
		kit.Check(t, unpack(archive, dir))
		eng := openAt(t, dir, stream.Options{MinFree: -1})
		var jobs []string
		for job, err := range cron.List(t.Context(), eng) {
			kit.Check(t, err)
			jobs = append(jobs, fmt.Sprint(job.Name, " ", job.SkipIfOpen, job.MaxLateness, job.Last, job.Next))
		}
		want := []string{"report true 12h0m0s 2027-01-02 03:00:00 +0100 CET 2027-01-31 03:00:00 +0100 CET"}
		kit.Eq(t, "jobs", jobs, want)
		if t.Failed() {
			return // the next tick would never come
		}
		kit.Eq(t, "ticks", awaitTicks(t, eng, schedulerAt(t, eng, 31), 2), []string{"Jan 2 02:00 ann pdf de", "Jan 31 02:00 ann pdf de"})
		kit.Check(t, eng.Close())
	}
}
