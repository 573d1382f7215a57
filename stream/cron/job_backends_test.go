package cron_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestMain(m *testing.M) { os.Exit(backendtest.Main{M: m}.Run()) }

// withEachBackend is withRig wherever a queue has all features. The rig has no engine.
func withEachBackend(t *testing.T, fn func(r *rig)) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		synctest.Test(t, func(t *testing.T) {
			client := clientOf(t, kind)
			streamtest.CreateTopic(t, client, "jobs", 2)
			fn(&rig{t: t, client: client})
		})
	})
}

func clientOf(t *testing.T, kind backendtest.Kind) stream.Client {
	if kind.IsElected() {
		return backendtest.NewCluster(t, kind, &stream.Options{}).Start()
	}
	server := streamtest.Kafka(t)
	if kind == backendtest.Engine {
		return server.Engine
	}
	return connectWorker(t, server)
}

func connectWorker(t *testing.T, server *streamtest.KafkaBroker) stream.Client {
	worker := kit.Must(cluster.Connect(t.Context(), []string{server.Addr}, &cluster.Options{Dial: server.Dial, FullQueues: true}))(t)
	t.Cleanup(func() { kit.Check(t, worker.Close()) })
	return worker
}

// Ticks are skipped until the last one has ended in both queues, of which one is closed.
func TestSkipIfOpenOnEachBackend(t *testing.T) {
	kit.Slow(t)
	job := cron.Job{Name: "minutely", Schedule: "* * * * *", Topic: "jobs", SkipIfOpen: true}
	for name, start := range starters {
		t.Run(name, func(t *testing.T) {
			withEachBackend(t, func(r *rig) {
				ctx := r.t.Context()
				kit.Check(r.t, r.queue(stream.QueueConfig{Group: "closed"}).Close(ctx))
				q := r.queue(stream.QueueConfig{Group: "busy", Lease: time.Hour})
				start(r, job)
				first := kit.Must(q.Receive(ctx, 1))(r.t)
				time.Sleep(90 * time.Second)
				kit.Check(r.t, q.Accept(ctx, first...))
				time.Sleep(time.Minute)
				kit.Must(stream.JobsOf(r.client, "closed").Cancel(ctx, stream.JobFilter{All: true}))(r.t)
				time.Sleep(time.Minute)
				kit.Must(stream.JobsOf(r.client, "closed").Cancel(ctx, stream.JobFilter{All: true}))(r.t)
				time.Sleep(time.Minute)
				r.requireTicks("1 00:01, 1 00:04")
			})
		})
	}
}

// Instances fence each other at each tick. That is their normal work, so their clients do not warn of it.
func TestInstancesOnAClusterAreQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := streamtest.Kafka(t)
		streamtest.CreateTopic(t, server.Engine, "jobs", 2)
		r := &rig{t: t}
		o := &cluster.Options{Dial: server.Dial, Logger: r.log.Logger()}
		for range 2 {
			client := kit.Must(cluster.Connect(t.Context(), []string{server.Addr}, o))(t)
			t.Cleanup(func() { kit.Check(t, client.Close()) })
			r.client = client
			r.start(cron.Job{Name: "minutely", Schedule: "* * * * *", Topic: "jobs"})
			time.Sleep(10 * time.Second)
		}
		time.Sleep(3 * time.Minute)
		r.requireTicks("1 00:01, 1 00:02, 1 00:03")

		kit.Eq(t, "log", r.log.String(), "")
	})
}

// Ticks pass the bound of their key, and count towards it.
func TestTicksAtAFullKey(t *testing.T) {
	job := cron.Job{Name: "minutely", Schedule: "* * * * *", Topic: "jobs", Key: []byte("key")}
	for name, start := range starters {
		t.Run(name, func(t *testing.T) {
			withEachBackend(t, func(r *rig) {
				ctx := r.t.Context()
				r.queue(stream.QueueConfig{Group: "q", MaxOpenJobsPerKey: 1})
				start(r, job)
				time.Sleep(210 * time.Second)
				r.requireTicks("1 00:01, 1 00:02, 1 00:03")
				p := kit.Must(r.client.NewProducer(ctx, stream.ProducerConfig{FailWhenFull: true}))(r.t)
				_, err := p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Key: job.Key})
				kit.Says(r.t, err, stream.ErrFull, "MaxOpenJobsPerKey")
			})
		})
	}
}

// receiveTokens accepts n jobs, and returns their tokens.
func (r *rig) receiveTokens(n int) (tokens []string) {
	q := r.queue(stream.QueueConfig{Group: "q"})
	defer q.Close(r.t.Context())
	for range n {
		ds := kit.Must(q.Receive(r.t.Context(), 1))(r.t)
		kit.Check(r.t, q.Accept(r.t.Context(), ds...))
		tokens = append(tokens, ds[0].Token())
	}
	return tokens
}

// No two ticks share a token, even if their jobs have one among their headers, and two installations give them the same place and time.
func TestTicksHaveTokensOfTheirOwn(t *testing.T) {
	copied := []stream.Header{{Key: "runnel.outbox", Value: []byte(strings.Repeat("A", 26))}}
	first := cron.Job{Name: "first", Schedule: "* * * * *", Topic: "jobs", Key: []byte("key"), Headers: copied}
	second := first
	second.Name = "second"
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
		var tokens []string
		for range 2 {
			for _, start := range starters {
				synctest.Test(t, func(t *testing.T) {
					r := &rig{t: t, client: clientOf(t, kind)}
					streamtest.CreateTopic(t, r.client, "jobs", 1)
					start(r, first, second)
					tokens = append(tokens, r.receiveTokens(4)...)
				})
			}
		}
		kit.Eq(t, "distinct tokens", len(slices.Compact(slices.Sorted(slices.Values(tokens)))), 16)
	})
}

// The machine is lost just after a tick, which its remote copy lacks.
func TestTickKeepsItsTokenAfterALostMachine(t *testing.T) {
	for name, start := range starters {
		for _, isServer := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", server=", isServer), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					server := streamtest.Kafka(t, streamtest.WithRemote(stream.Remote{Interval: 25 * time.Second})) // no upload is due at the tick
					r := &rig{t: t, eng: server.Engine, client: server.Engine}
					if isServer {
						r.client = connectWorker(t, server)
					}
					streamtest.CreateTopic(t, r.eng, "jobs", 1)
					stop := start(r, cron.Job{Name: "minutely", Schedule: "* * * * *", Topic: "jobs"})
					kit.Advance(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute - 100*time.Millisecond)))
					streamtest.CreateTopic(t, r.eng, "other", 1) // its upload delays the next one
					before := r.receiveTokens(1)
					stop()

					r.eng = streamtest.LoseDisk(t, r.eng)
					if !isServer {
						r.client = r.eng
					}
					kit.Advance(time.Second)
					r.requireTicks("")
					start(r, cron.Job{Name: "minutely", Schedule: "* * * * *", Topic: "jobs"})
					kit.Eq(t, "token", r.receiveTokens(1), before)
				})
			})
		}
	}
}
