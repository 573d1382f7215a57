package elected_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
	typed "github.com/runnelmq/runnel/stream/job"
)

const (
	older = keeper.Version
	newer = keeper.Version + 1
)

// speaking gives the next instances a version.
func (r *rig) speaking(version int16) *rig {
	r.tuning.Version = version
	return r
}

func (r *rig) wantKeeper(when string, want *instance) {
	r.Helper()
	time.Sleep(2 * settleTime)
	kit.Eq(r, "the right keeper "+when, r.keeper.Load() == want, true)
}

// A newer worker takes the queue at its start, and gives it back when it goes. Meanwhile the older one waits in silence.
func TestDeployAndRollback(t *testing.T) {
	withRig(t, func(r *rig) {
		old := r.speaking(older).open(plain)
		r.speaking(older).open(plain)
		deployed := r.speaking(newer).open(plain)
		r.wantKeeper("after the deploy", deployed)
		r.produce(job("a"), job("b"))
		old.receive("")
		r.ok(deployed.queue.Accept(r.ctx, kit.Must(deployed.queue.Receive(r.ctx, 1))(r)...))

		kit.Eq(r, "refusals of the older instances", r.log.Count("upgrade the caller"), 2)
		r.log.Reset()
		calls := len(r.read("_runnel.q.calls"))
		time.Sleep(time.Minute)
		kit.Eq(r, "log", r.log.String(), "")
		kit.Eq(r, "they only ping", len(r.read("_runnel.q.calls"))-calls <= 2*31, true)

		restarted := r.speaking(older).open(plain)
		r.wantKeeper("beside a younger instance", deployed)
		r.ok(deployed.Close())
		r.wantKeeper("after the rollback", restarted)
		old.accept("b#1")
	})
}

// Neither an enqueuer nor a tool takes the queue from older workers. The same program does so once it calls Run.
func TestOnlyAWorkerRaisesTheVersion(t *testing.T) {
	withRig(t, func(r *rig) {
		old := r.speaking(older).open(plain)
		enqueuer, q := r.speaking(newer).openTyped()
		mail := typed.Kind[string]{Name: "mail"}
		kit.Must(mail.Enqueue(r.ctx, q, "plain", stream.NotAfter(time.Now().Add(time.Hour))))(r) // without an id it needs no keeper
		r.ok(r.connect().tryOpen(plain))
		_, err := mail.Enqueue(r.ctx, q, "", stream.JobID("a"))
		kit.Says(r, err, stream.ErrTimeout, "upgrade the server, or on Kafka call Run in an upgraded instance first")
		tool := r.connect()
		_, err = tool.jobs.Get(backend.OnlyLooking(r.ctx), "a")
		kit.Says(r, err, keeper.ErrAway, "upgrade the server")
		_, err = tool.jobs.Cancel(r.ctx, stream.JobFilter{ID: "a"})
		kit.Says(r, err, stream.ErrTimeout, "upgrade the server")
		r.wantKeeper("beside an enqueuer and a tool", old)
		old.wantJobs(`"plain" ready`)

		mail.Handle(q, func(context.Context, *typed.Job[string]) error { return nil })
		go q.Run(r.ctx)
		ticket := kit.Must(mail.Enqueue(r.ctx, q, "", stream.JobID("a")))(r)
		kit.Must(typed.Result[any](r.ctx, ticket))(r)
		r.wantKeeper("after Run", enqueuer)
	})
}

// While no instance runs jobs, the oldest version has the queue.
func TestVersionsWithoutAWorker(t *testing.T) {
	withRig(t, func(r *rig) {
		first, _ := r.speaking(newer).openTyped()
		r.wantKeeper("alone", first)
		old, _ := r.speaking(older).openTyped()
		r.wantKeeper("among enqueuers", old)
		worker := r.speaking(newer).open(plain)
		r.wantKeeper("with a worker", worker)
		r.ok(worker.Close())
		r.wantKeeper("after the worker", old)
		r.ok(old.Close())
		r.wantKeeper("alone again", first)
		first.wantJobs()
	})
}

// A workflow whose last attempt is cut off by a deploy goes on at its step, in a newer worker. But a step is never called more
// often than it allows, since the call that was cut off may have had its effect.
func TestWorkflowCrossesADeploy(t *testing.T) {
	crossDeploy(t, typed.Retry{MaxAttempts: 2}, nil, "old first", "old second", "new second")
	crossDeploy(t, typed.Retry{MaxAttempts: 1}, typed.ErrDead, "old first", "old second")
}

func crossDeploy(t *testing.T, retry typed.Retry, wantErr error, wantSteps ...string) {
	withRig(t, func(r *rig) {
		flow := typed.Kind[string]{Name: "flow", MaxAttempts: 1}
		var steps []string
		deployed := make(chan struct{})
		work := func(q *typed.Queue, name string) {
			flow.Handle(q, func(ctx context.Context, _ *typed.Job[string]) error {
				for _, step := range []string{"first", "second"} {
					_, err := typed.Try(ctx, step, retry, func(context.Context) (int, error) {
						steps = append(steps, name+" "+step)
						if step == "second" {
							<-deployed
						}
						return 0, nil
					})
					if err != nil {
						return err
					}
				}
				return nil
			})
			go q.Run(r.ctx)
			time.Sleep(2 * settleTime)
		}
		_, oldQueue := r.speaking(older).openTyped()
		ticket := kit.Must(flow.Enqueue(r.ctx, oldQueue, "", stream.JobID("a")))(r)
		work(oldQueue, "old")
		_, newQueue := r.speaking(newer).openTyped()
		work(newQueue, "new")
		close(deployed)

		_, err := typed.ResultOf[any](r.ctx, newQueue, ticket.ID)
		kit.Is(r, err, wantErr)
		kit.Eq(r, "steps", steps, wantSteps)
	})
}

// failingCluster cannot show a topic's settings, which ends a term at its start.
type failingCluster struct {
	elected.Cluster
	isFailing *atomic.Bool
}

func (c failingCluster) Settings(ctx context.Context, topic string) (map[string]string, error) {
	if c.isFailing.Load() {
		return nil, errors.New("no settings")
	}
	return c.Cluster.Settings(ctx, topic)
}

// A worker whose term has failed does not leave the queue to an enqueuer that refuses it.
func TestRefusedWorkerStandsAgain(t *testing.T) {
	withRig(t, func(r *rig) {
		old, _ := r.speaking(older).openTyped()
		var isFailing atomic.Bool
		r.tuning.WrapCluster = func(c elected.Cluster) elected.Cluster { return failingCluster{c, &isFailing} }
		worker, q := r.speaking(newer).openTyped()
		isFailing.Store(true)
		typed.Kind[string]{Name: "mail"}.Handle(q, func(context.Context, *typed.Job[string]) error { return nil })
		go q.Run(r.ctx)
		r.wantKeeper("while the worker fails", old)
		kit.Contains(r, r.log.String(), "no settings")
		isFailing.Store(false)
		time.Sleep(time.Minute)
		r.wantKeeper("afterwards", worker)
	})
}

// A client of version 1 sends its calls to any keeper. The keeper answers with a refusal, where it would otherwise find them malformed.
func TestKeeperRefusesOtherVersions(t *testing.T) {
	withRig(t, func(r *rig) {
		r.open(plain)
		const (
			packet = "\x01" + "\x00\x00\x00\x00\x00\x00\x00\x07" + "\x00\x00\x00\x00\x00\x00\x00\x00"
			hello  = "\x01" + "\x00\x00\x00\x00\x00\x00\x00\x00" + "\x00\x00\x00\x04" + "\x00\x01\x00\x01"
			call   = "\x03" + "\x00\x00\x00\x00\x00\x00\x00\x01" + "\x00\x00\x00\x01" + "?"
		)
		r.produce(stream.Record{Topic: "_runnel.q.calls", Value: []byte(packet + hello + call)})
		time.Sleep(time.Second)
		var replies []byte
		for _, record := range r.read("_runnel.q.replies") {
			replies = append(replies, record.Value...)
		}
		kit.Contains(r, string(replies), string(keeper.Refusal(keeper.CheckVersion(keeper.Version, 1))))
	})
}
