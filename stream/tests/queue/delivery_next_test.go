package queue_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// startPollers runs jobs that enqueue their next rounds without a pause, and returns the number of rounds so far.
func (r *queueRig) startPollers(pollers int, withIDs bool, during func(rounds int64)) *atomic.Int64 {
	var rounds atomic.Int64
	q := r.queue(stream.QueueConfig{Workers: pollers})
	for i := range pollers {
		id := map[bool]string{true: fmt.Sprint(i)}[withIDs]
		r.ticket("poll", stream.JobID(id), stream.Header{Key: stream.HeaderKind, Value: []byte("poll")})
	}
	streamtest.Go(r.t, func(ctx context.Context) error {
		return q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
			n := rounds.Add(1)
			during(n)
			if string(d.Value) != "poll" || n > 2000 { // virtual time stands still until then
				return nil
			}
			return d.Finish(ctx, nil, stream.Record{Topic: "jobs", Value: d.Value, Headers: d.Headers})
		})
	})
	return &rounds
}

// raceWithPollers calls act while they run at full speed, and checks that none is left afterwards.
func raceWithPollers(t *testing.T, pollers int, withIDs bool, act func(r *queueRig)) {
	for range kit.Rounds(4, 100) {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			begin, at := make(chan struct{}), 1+rand.Int64N(20)
			rounds := r.startPollers(pollers, withIDs, func(n int64) {
				if n == at {
					close(begin)
				}
			})
			<-begin
			act(r)
			atReturn := rounds.Load()
			time.Sleep(time.Minute)
			if later := rounds.Load() - atReturn; later > int64(2*pollers) { // a job may have been on its way to its handler
				t.Fatalf("%d rounds have run after the call", later)
			}
			r.jobs(stream.JobFilter{})
		})
	}
}

// (G24)
func TestCancelByKindStopsAllPollers(t *testing.T) {
	kit.Slow(t)
	for _, withIDs := range []bool{true, false} {
		raceWithPollers(t, 4, withIDs, func(r *queueRig) { kit.Must(r.jobsOf("q").Cancel(r.ctx, stream.JobFilter{Kind: "poll"}))(r.t) })
	}
}

func TestReplacementNeverLosesToANextRound(t *testing.T) {
	raceWithPollers(t, 1, true, func(r *queueRig) { r.ticket("last", stream.JobID("0"), stream.Replace(0)) })
}
