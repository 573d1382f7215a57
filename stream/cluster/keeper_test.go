package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const shareGroupWarning = "the queue is a share group"

var mail = job.Kind[string]{Name: "mail"}

// keeperRig is an empty server or cluster. Its clients have no options but those that a test names.
type keeperRig struct {
	*testing.T
	ctx   context.Context
	seeds []string
	dial  dialFunc
	log   kit.Log
}

func runKeeperRig(t *testing.T, seeds []string, dial dialFunc, fn func(r *keeperRig)) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*hang)
	defer cancel()
	fn(&keeperRig{T: t, ctx: ctx, seeds: seeds, dial: dial})
}

func onAServer(t *testing.T, fn func(r *keeperRig)) {
	t.Run("wire", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			server := streamtest.Kafka(t)
			runKeeperRig(t, []string{server.Addr}, server.Dial, fn)
		})
	})
}

func onFakeAndRealKafka(t *testing.T, fn func(r *keeperRig)) {
	t.Run("kfake", func(t *testing.T) {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) { runKeeperRig(t, k.ListenAddrs(), dial, fn) })
	})
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) { runKeeperRig(t, kafka.Addrs, nil, fn) })
}

func (r *keeperRig) connect(o cluster.Options) stream.Client {
	o.Dial = r.dial
	o.Logger = r.log.Logger()
	return connect(r, r.seeds, o)
}

func (r *keeperRig) open(c stream.Client, name string) *job.Queue {
	r.Helper()
	return kit.Must(job.Open(r.ctx, c, job.Config{Name: name, Logger: r.log.Logger()}))(r)
}

func (r *keeperRig) needShareGroups() {
	if on(r.T, "kafka") {
		skipWithoutQueues(r.T)
	}
}

// requireShareGroup checks that a queue refuses all that it would otherwise get wrong. It closes the queue.
func (r *keeperRig) requireShareGroup(c stream.Client, q *job.Queue, name string) {
	box := outbox.New(nil, outbox.Config{})
	for _, jobs := range []*stream.Jobs{q.Jobs(), stream.JobsOf(c, name)} {
		kit.Is(r, jobs.Pause(r.ctx), stream.ErrUnsupported)
	}
	for _, h := range []stream.Header{stream.JobID("a"), stream.NotBefore(time.Now().Add(time.Hour)), stream.NotAfter(time.Now())} {
		_, err := mail.Enqueue(r.ctx, q, "", h)
		kit.ErrorOf(r, "Enqueue with "+h.Key, err, stream.ErrUnsupported)
		_, err = q.Producer().ProduceSync(r.ctx, &stream.Record{Topic: name, Headers: []stream.Header{h}})
		kit.Says(r, err, stream.ErrUnsupported, h.Key)
		_, _, _, err = outbox.EnqueueStatement(box, q, mail, "", h)
		kit.Says(r, err, stream.ErrUnsupported, h.Key)
	}
	_, _, ticket, err := outbox.EnqueueStatement(box, q, mail, "")
	kit.Check(r, err)
	kit.Eq(r, "id of a row", ticket.ID, "")

	job.Kind[string]{Name: "patient", MaxAttempts: 11}.Handle(q, func(context.Context, *job.Job[string]) error { return nil })
	kit.Check(r, q.Close(r.ctx))
	kit.Says(r, q.Run(r.ctx), stream.ErrInvalidConfig, "raise Config.Queue.MaxAttempts")
}

// Jobs snooze more often than a share group allows, and the dead can be listed and retried. Next jobs and ticks have ids.
func TestJobOpenTakesAKeeper(t *testing.T) {
	scenario := func(r *keeperRig) {
		c := r.connect(cluster.Options{})
		q := r.open(c, "mails")
		var mu sync.Mutex
		calls := map[string]int{}
		mail.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
			mu.Lock()
			calls[j.Args]++
			n := calls[j.Args]
			mu.Unlock()
			switch {
			case j.Args == "broken" && n == 1:
				return stream.Reject(errors.New("no printer"))
			case j.Args == "broken":
				return j.Finish(ctx, nil, kit.Must(mail.Record(q, "next", stream.JobID("next"), stream.NotBefore(time.Now().Add(time.Hour))))(r))
			case n <= 12:
				return stream.Snooze(time.Millisecond)
			}
			return nil
		})
		streamtest.Go(r, q.Run)
		var tickets []job.Ticket
		for i := range 5 {
			tickets = append(tickets, kit.Must(mail.Enqueue(r.ctx, q, fmt.Sprint(i)))(r))
		}
		for _, ticket := range tickets {
			kit.Check(r, ticket.Wait(r.ctx))
		}

		broken := kit.Must(mail.Enqueue(r.ctx, q, "broken", stream.JobID("broken")))(r)
		kit.Is(r, broken.Wait(r.ctx), job.ErrDead)
		kit.Eq(r, "retried", kit.Must(q.Jobs().RunNow(r.ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}}))(r), 1)
		kit.Check(r, broken.Wait(r.ctx))
		kit.Eq(r, "next job", kit.Must(stream.JobsOf(c, "mails").Get(r.ctx, "next"))(r).State, stream.JobScheduled)

		scheduler := kit.Must(cron.Open(r.ctx, c, cron.SchedulerConfig{}))(r)
		kit.Check(r, scheduler.Set(r.ctx, cron.Job{Name: "daily", Schedule: "@daily", Topic: "mails", SkipIfOpen: true}))
		kit.Check(r, scheduler.Close(r.ctx))
		kit.Eq(r, "warnings", r.log.Count(shareGroupWarning), 0)
	}
	onAServer(t, scenario)
	onFakeAndRealKafka(t, scenario)
}

// The first calls of job.Open set up the client's keeper while the client is in use. The race detector judges this test.
func TestKeeperIsSetUpOnce(t *testing.T) {
	scenario := func(r *keeperRig) {
		c := r.connect(cluster.Options{})
		var calls sync.WaitGroup
		for i := range 2 {
			calls.Go(func() {
				q, err := job.Open(r.ctx, c, job.Config{Name: fmt.Sprint("q", i)})
				if err == nil {
					err = q.Jobs().Pause(r.ctx)
				}
				if err != nil {
					r.Error(err)
				}
			})
			calls.Go(func() { _, _ = c.Admin().Topics(r.ctx) })
			calls.Go(func() { c.Metrics() })
		}
		calls.Wait()
	}
	onAServer(t, scenario)
	onFakeAndRealKafka(t, scenario)
}

// A program that only opens the queue leaves the workers their attempts and their dead letters.
func TestPlainQueueOnAServerHasAKeeper(t *testing.T) {
	onAServer(t, func(r *keeperRig) {
		workers := r.connect(cluster.Options{})
		create(r, workers, "dead", 1)
		config := job.Config{Name: "mails", Logger: r.log.Logger(), Queue: stream.QueueConfig{
			MaxAttempts: 80, DeadLetter: "dead", Backoff: func(int) time.Duration { return 0 },
		}}
		q := kit.Must(job.Open(r.ctx, workers, config))(r)
		mail.Handle(q, func(context.Context, *job.Job[string]) error { return errors.New("no printer") })
		streamtest.Go(r, q.Run)
		synctest.Wait()

		kit.Must(r.connect(cluster.Options{}).NewQueue(r.ctx, stream.QueueConfig{Group: "mails", Topics: []string{"mails"}}))(r)
		kit.Is(r, kit.Must(mail.Enqueue(r.ctx, q, "", stream.JobID("a")))(r).Wait(r.ctx), job.ErrDead)
		kit.Eq(r, "attempts", kit.Must(q.Jobs().Get(r.ctx, "a"))(r).Attempts, 80)
		kit.Eq(r, "dead letters", len(streamtest.WaitRecords(r, workers, "dead", 1)), 1)
		kit.Eq(r, "warnings", r.log.Count(shareGroupWarning), 0)
	})
}

func TestShareGroupsOption(t *testing.T) {
	scenario := func(r *keeperRig) {
		r.needShareGroups()
		c := r.connect(cluster.Options{ShareGroups: true})
		r.requireShareGroup(c, r.open(c, "asked"), "asked")
		_, err := c.NewQueue(r.ctx, stream.QueueConfig{Group: "plain", Topics: []string{"asked"}, PerKey: 1})
		kit.Says(r, err, stream.ErrUnsupported, "ShareGroups")
		kit.Eq(r, "warnings", r.log.Count(shareGroupWarning), 0)
	}
	onAServer(t, scenario)
	onFakeAndRealKafka(t, scenario)

	_, err := cluster.Connect(t.Context(), []string{"host:1"}, &cluster.Options{FullQueues: true, ShareGroups: true})
	kit.Says(t, err, stream.ErrInvalidConfig, "ShareGroups")
}

// The share group of a move continues where the engine was. It stays what it is beside a queue with a keeper, whichever opens first.
func TestJobOpenKeepsAShareGroup(t *testing.T) {
	onFakeAndRealKafka(t, func(r *keeperRig) {
		r.needShareGroups()
		engine := streamtest.New(r)
		source := r.open(engine, "moved")
		for _, args := range []string{"done", "open"} {
			kit.Must(mail.Enqueue(r.ctx, source, args))(r)
		}
		worker := kit.Must(engine.NewQueue(r.ctx, stream.QueueConfig{Group: "moved", Topics: []string{"moved"}}))(r)
		kit.Check(r, errors.Join(worker.Accept(r.ctx, receive(r.T, worker, `"done"`, 1)), worker.Close(r.ctx), source.Close(r.ctx)))
		c := r.connect(cluster.Options{})
		kit.Must(cluster.Move(r.ctx, engine, c, cluster.MoveOptions{Switch: true, AcceptQueueLoss: true}))(r)

		early := r.open(c, "moved")
		kept := r.open(c, "new")
		late := r.open(c, "moved")
		kit.Must(mail.Enqueue(r.ctx, kept, "", stream.JobID("a")))(r)
		r.requireShareGroup(c, early, "moved")
		r.requireShareGroup(c, late, "moved")
		kit.Eq(r, "warnings", r.log.Count(shareGroupWarning), 1)
		kit.Contains(r, r.log.String(), "queue=moved", "a new name", "ShareGroups")

		// The queue of this topic may be a share group too, in another process.
		create(r, c, "theirs", 1)
		_, err := kept.Producer().ProduceSync(r.ctx, &stream.Record{Topic: "theirs", Headers: []stream.Header{stream.JobID("a")}})
		kit.Says(r, err, stream.ErrUnsupported, "FullQueues")

		// An outbox's relay asks so for the jobs of any queue, and needs an answer that it can tell from an outage.
		other := r.connect(cluster.Options{})
		r.open(other, "new")
		for _, err = range stream.JobsOf(other, "moved").List(r.ctx, stream.JobFilter{}) {
			break
		}
		kit.ErrorOf(r, "jobs of a share group that the client has not opened", err, stream.ErrInconsistentProtocol)

		q := r.open(c, "moved")
		ran := make(chan string, 2)
		mail.Handle(q, func(_ context.Context, j *job.Job[string]) error {
			ran <- j.Args
			return nil
		})
		streamtest.Go(r, q.Run)
		kit.Eq(r, "first job", kit.Receive(r, hang, "a job", ran), "open")
		kit.Await(r, hang, "both queues are measured", func() bool {
			metrics := c.Metrics()
			return metrics.Err == nil && len(metrics.Queues) == 2
		})
	})
}

// On Kafka, a plain queue is a share group, even if the client has a keeper for another.
func TestPlainQueueOnKafkaWarns(t *testing.T) {
	onFakeAndRealKafka(t, func(r *keeperRig) {
		r.needShareGroups()
		c := r.connect(cluster.Options{})
		q := r.open(c, "mails")
		for range 2 {
			kit.Must(c.NewQueue(r.ctx, stream.QueueConfig{Group: "audit", Topics: []string{"mails"}}))(r)
		}
		kit.Eq(r, "warnings", r.log.Count(shareGroupWarning), 1)
		kit.Contains(r, r.log.String(), "queue=audit", "set cluster.Options.FullQueues", "ShareGroups")
		_, err := mail.Enqueue(r.ctx, q, "", stream.NotBefore(time.Now().Add(time.Hour)))
		kit.ErrorOf(r, "a job that the share group would run early", err, stream.ErrUnsupported)
	})
}

// No keeper is elected on an older Runnel, since its upgrade would then start the queue over.
func TestJobOpenOnAnOlderRunnel(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		runKeeperRig(t, k.ListenAddrs(), dial, func(r *keeperRig) {
			c := r.connect(cluster.Options{})
			r.requireShareGroup(c, r.open(c, "mails"), "mails")
			kit.Contains(r, r.log.String(), shareGroupWarning, "upgrade the server")
		})
	}, kfake.ClusterID("UnVubmVsLWVtYmVkZGVkAA"))
}

// testRightsAreNamed takes each right from job.Open in turn. The error must name it, and the alternative.
func (b *secureBroker) testRightsAreNamed(t *testing.T) {
	open := tasks[slices.IndexFunc(tasks, func(task task) bool { return task.name == "job.Open" })]
	for i, right := range open.rights {
		err := b.run(t, open, slices.Delete(slices.Clone(open.rights), i, i+1))
		kit.Says(t, err, cluster.ErrAccessDenied, strings.Fields(right)[0])
		if right != "Read topic $" { // a share group needs that too
			kit.Contains(t, err.Error(), fmt.Sprintf(`"_runnel.r%d."`, b.runs), "Options.ShareGroups")
		}
	}
	kit.Contains(t, b.run(t, open, []string{"Read topic $", "Read group $"}).Error(), "Create, Read, Write", "Options.ShareGroups")

	open.prepare = func(r rightsRun) { kit.Check(r, r.Admin().DeleteTopic(r.ctx, r.name)) }
	kit.Says(t, b.run(t, open, open.rights), cluster.ErrAccessDenied, "Create if it is missing")
}

func TestJobOpenNamesMissingRights(t *testing.T) {
	kit.Slow(t)
	onSecureFake(t, func(t *testing.T, b *secureBroker) { b.testRightsAreNamed(t) })
}
