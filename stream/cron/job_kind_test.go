package cron_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// invoice has its tenant as the key. Its attempts and backoff differ from those of a queue.
var invoice = job.Kind[string]{
	Name: "invoice", MaxAttempts: 2,
	Key:     func(tenant string) string { return tenant },
	Backoff: func(int) time.Duration { return 20 * time.Second },
}

// kindRig runs the jobs of a kind in the queue "jobs", and notes each attempt.
type kindRig struct {
	*rig
	queue *job.Queue
	kind  job.Kind[string]

	mu struct {
		sync.Mutex
		attempts []string
	}
}

// runKind starts the queue. Each attempt is noted as describe has it, and then returns result.
func (r *rig) runKind(kind job.Kind[string], result error, describe func(*job.Job[string]) string) *kindRig {
	k := &kindRig{rig: r, kind: kind}
	config := job.Config{Name: "jobs", Logger: r.log.Logger()}
	k.queue = kit.Must(job.Open(r.t.Context(), r.client, config))(r.t)
	r.t.Cleanup(func() { kit.Check(r.t, k.queue.Close(context.Background())) })
	kind.Handle(k.queue, func(_ context.Context, j *job.Job[string]) error {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.mu.attempts = append(k.mu.attempts, describe(j))
		return result
	})
	streamtest.Go(r.t, k.queue.Run)
	return k
}

// minutely returns a schedule of the kind for the tenant "ann".
func (k *kindRig) minutely(options ...stream.Header) cron.Job {
	record := kit.Must(k.kind.Record(k.queue, "ann", options...))(k.t)
	return cron.Job{Name: "minutely", Schedule: "* * * * *"}.WithRecord(record)
}

func (k *kindRig) requireAttempts(want ...string) {
	k.t.Helper()
	synctest.Wait()
	k.mu.Lock()
	defer k.mu.Unlock()
	kit.Eq(k.t, "attempts", strings.Join(k.mu.attempts, "; "), strings.Join(want, "; "))
}

// describeTimes gives the minute of a job's tick, and that of its attempt.
func describeTimes(j *job.Job[string]) string {
	tick, _ := cron.Tick(j.Record)
	return fmt.Sprintf("tick %d at %d", tick.Minute(), time.Now().UTC().Minute())
}

// describeRecord gives the arguments, the key, the first header and the attempt.
func describeRecord(j *job.Job[string]) string {
	return fmt.Sprintf("%s key=%s %s=%s #%d", j.Args, j.Key, j.Headers[0].Key, j.Headers[0].Value, j.Attempt)
}

var planHeader = stream.Header{Key: "plan", Value: []byte("gold")}

// withBothOn runs a scenario with Run and with a Scheduler, on the rigs that withClients makes.
func withBothOn(t *testing.T, withClients func(*testing.T, func(*rig)), scenario func(r *rig, start func(cron.Job))) {
	t.Run("Run", func(t *testing.T) {
		withClients(t, func(r *rig) { scenario(r, func(j cron.Job) { r.start(j) }) })
	})
	t.Run("Scheduler", func(t *testing.T) {
		withClients(t, func(r *rig) { scenario(r, func(j cron.Job) { r.schedule(j) }) })
	})
}

// withShareGroups is withRig with a client of share groups. The rig has no engine.
func withShareGroups(t *testing.T, fn func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		server := streamtest.Kafka(t)
		options := &cluster.Options{Dial: server.Dial, ShareGroups: true}
		client := kit.Must(cluster.Connect(t.Context(), []string{server.Addr}, options))(t)
		t.Cleanup(func() { kit.Check(t, client.Close()) })
		fn(&rig{t: t, client: client})
	})
}

// A tick has the arguments, the key and the headers of the record, and the kind's attempts.
func TestTickOfAKind(t *testing.T) {
	scenario := func(r *rig, start func(cron.Job)) {
		k := r.runKind(invoice, errors.New("no printer"), describeRecord)
		start(k.minutely(planHeader))
		time.Sleep(110 * time.Second)
		k.requireAttempts("ann key=ann plan=gold #1", "ann key=ann plan=gold #2")
	}
	t.Run("each backend", func(t *testing.T) { withBothOn(t, withEachBackend, scenario) })
	t.Run("share groups", func(t *testing.T) { withBothOn(t, withShareGroups, scenario) })
}

func TestTickOfAKindWithoutAKeyHasTheName(t *testing.T) {
	withBothOn(t, withRig, func(r *rig, start func(cron.Job)) {
		k := r.runKind(job.Kind[string]{Name: "sweep"}, nil, describeRecord)
		start(k.minutely(planHeader))
		time.Sleep(90 * time.Second)
		k.requireAttempts("ann key=minutely plan=gold #1")
	})
}

// Each case gives all ticks a due time in the third minute, so that the first two ticks find each other open.
func TestOptionsOfAKindApplyToEachTick(t *testing.T) {
	kit.Slow(t)
	due := stream.NotBefore(time.Date(2000, time.January, 1, 0, 2, 30, 0, time.UTC))
	for name, c := range map[string]struct {
		options []stream.Header
		want    []string
	}{
		"due time": {[]stream.Header{due}, []string{"tick 1 at 2", "tick 2 at 2", "tick 3 at 3"}},
		"id":       {[]stream.Header{due, stream.JobID("a")}, []string{"tick 1 at 2", "tick 3 at 3"}},
		"Replace":  {[]stream.Header{due, stream.JobID("a"), stream.Replace(0)}, []string{"tick 2 at 2", "tick 3 at 3"}},
	} {
		t.Run(name, func(t *testing.T) {
			withBothOn(t, withEachBackend, func(r *rig, start func(cron.Job)) {
				k := r.runKind(invoice, nil, describeTimes)
				start(k.minutely(c.options...))
				time.Sleep(210 * time.Second)
				k.requireAttempts(c.want...)
			})
		})
	}
}

// A schedule is stored as if its fields had been set one by one, so that any release reads it.
func TestWithRecordSetsOnlyTheFieldsOfTheRecord(t *testing.T) {
	kept := cron.Job{Name: "n", Schedule: "@daily", Location: time.UTC, Partition: 1, SkipIfOpen: true, MaxLateness: time.Hour}
	want := kept
	want.Topic = "jobs"
	want.Value = []byte("new")
	want.Headers = []stream.Header{planHeader}

	old := kept.WithRecord(stream.Record{Topic: "old", Key: []byte("old"), Headers: []stream.Header{{Key: "old"}}})
	got := old.WithRecord(stream.Record{Topic: want.Topic, Partition: 2, Value: want.Value, Headers: want.Headers})
	kit.Eq(t, "the job", got, want)
}
