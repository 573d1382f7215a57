package job_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// This file runs the code of docs/guides/backpressure.md.

type Event struct{ Customer, Body string }

var Hook = job.Kind[Event]{Name: "webhook", Key: func(e Event) string { return e.Customer }}

func openWebhooks(ctx context.Context, eng stream.Client) (*job.Queue, error) {
	q, err := job.Open(ctx, eng, job.Config{
		Name: "webhooks", Workers: 32,
		Queue: stream.QueueConfig{
			PerKey:            1,              // each customer's events in order
			MaxOpenJobsPerKey: 50,             // what one customer may pile up
			MaxOpenJobs:       100_000,        // what all together may
			MaxWait:           time.Second,    // refuse while the workers are behind
			KeepDead:          72 * time.Hour, // dead jobs count towards no bound
		},
		Producer: stream.ProducerConfig{FailWhenFull: true},
	})
	return q, err
}

func acceptEvent(w http.ResponseWriter, r *http.Request, q *job.Queue, event Event) {
	_, err := Hook.Enqueue(r.Context(), q, event)
	if full, ok := errors.AsType[*stream.FullError](err); ok {
		w.Header().Set("Retry-After", fmt.Sprint(math.Ceil(full.RetryAfter.Seconds())))
		http.Error(w, "too many events", http.StatusTooManyRequests) // the error may name another customer
		return
	}
	if err != nil {
		http.Error(w, "the event may not be stored", http.StatusServiceUnavailable)
	}
}

func postEvent(q *job.Queue, customer string) (status int) {
	w := httptest.NewRecorder()
	acceptEvent(w, httptest.NewRequest("POST", "/", nil), q, Event{Customer: customer})
	return w.Code
}

// A customer whose endpoint is down is refused alone, and the dead jobs of one whose endpoint is gone expire.
func TestGuideWebhooks(t *testing.T) {
	withClient(t, func(ctx context.Context, r *rig, eng stream.Client) {
		q := kit.Must(openWebhooks(ctx, eng))(r)
		var isUp atomic.Bool
		Hook.Handle(q, func(_ context.Context, j *job.Job[Event]) error {
			switch {
			case j.Args.Customer == "down" && !isUp.Load():
				return errors.New("connection refused")
			case j.Args.Customer == "gone":
				return stream.Reject(errors.New("404"))
			}
			return nil
		})
		r.startQueue(q)

		accepted := map[string]int{}
		for range 60 {
			for _, customer := range []string{"down", "gone", "healthy"} {
				if postEvent(q, customer) == http.StatusOK {
					accepted[customer]++
				}
			}
			kit.Advance(20 * time.Millisecond)
		}
		kit.Eq(r, "accepted", accepted, map[string]int{"down": 50, "gone": 60, "healthy": 60})
		kit.Eq(r, "status", postEvent(q, "down"), http.StatusTooManyRequests)

		isUp.Store(true)
		kit.Advance(time.Minute)
		kit.Eq(r, "status once the endpoint is back", postEvent(q, "down"), http.StatusOK)
		dead := func() int64 { return kit.Must(eng.Admin().Groups(ctx, "webhooks"))(r)[0].Queue.Dead }
		kit.Eq(r, "dead jobs", dead(), 60)
		if eng == stream.Client(r.eng) { // idle days take long with a network
			kit.Advance(73 * time.Hour)
			kit.Eq(r, "dead jobs after KeepDead", dead(), 0)
		}
	})
}

// While the workers are behind, every customer is refused.
func TestGuideWebhooksUnderOverload(t *testing.T) {
	withClient(t, func(ctx context.Context, r *rig, eng stream.Client) {
		q := kit.Must(openWebhooks(ctx, eng))(r)
		Hook.Handle(q, func(context.Context, *job.Job[Event]) error {
			time.Sleep(3200 * time.Millisecond)
			return nil
		})
		r.startQueue(q)
		var err error
		for sent := 0; err == nil && sent < 200; sent++ {
			kit.Advance(50 * time.Millisecond)
			_, err = Hook.Enqueue(ctx, q, Event{Customer: fmt.Sprint(sent)})
		}
		kit.Says(r, err, stream.ErrFull, "MaxWait")
		kit.Advance(20 * time.Second)
		kit.Eq(r, "status", postEvent(q, "next"), http.StatusOK)
		kit.Advance(4 * time.Second)
	})
}
