// Package hooks takes events over HTTP, and posts each to the endpoint of its customer.
package hooks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// Event is the argument of a job.
type Event struct{ Customer, Body string }

var Hook = job.Kind[Event]{
	Name:        "webhook",
	Key:         func(e Event) string { return e.Customer },
	Timeout:     10 * time.Second, // for each attempt
	MaxAttempts: 80,               // about three days
}

// Service is the queue with its two ends.
type Service struct {
	Queue     *job.Queue
	endpoints map[string]string // the URL of each customer
	client    *http.Client
}

// Open creates the queue, or takes over the jobs that an earlier run has left. No event is posted before Queue.Run.
func Open(ctx context.Context, eng stream.Client, endpoints map[string]string, transport http.RoundTripper) (*Service, error) {
	q, err := job.Open(ctx, eng, job.Config{
		Name: "webhooks", Workers: 32,
		Queue: stream.QueueConfig{
			PerKey:            1,                  // a customer gets its events in order
			MaxOpenJobsPerKey: 1000,               // the longest backlog of a customer
			DedupWindow:       24 * time.Hour,     // an id stays taken after its job has succeeded
			KeepDead:          7 * 24 * time.Hour, // the time to repair a dead job
		},
		Producer: stream.ProducerConfig{FailWhenFull: true}, // Enqueue does not wait for room
	})
	if err != nil {
		return nil, err
	}

	// The client would follow most redirects with a GET, which loses the event.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	s := &Service{Queue: q, endpoints: endpoints, client: &http.Client{Transport: transport, CheckRedirect: stay}}
	Hook.Handle(q, s.post)
	return s, nil
}

// Handler serves POST /events/{customer}/{id}. The status 202 means that the event survives a power cut.
func (s *Service) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /events/{customer}/{id}", s.enqueue)
	return mux
}

func (s *Service) enqueue(w http.ResponseWriter, r *http.Request) {
	customer := r.PathValue("customer")
	if s.endpoints[customer] == "" {
		http.Error(w, "unknown customer", http.StatusNotFound)
		return
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	id := stream.JobID(customer + "/" + r.PathValue("id")) // all customers share the queue's ids
	_, err = Hook.Enqueue(r.Context(), s.Queue, Event{customer, string(body)}, id)
	switch full, isFull := errors.AsType[*stream.FullError](err); {
	case isFull:
		w.Header().Set("Retry-After", fmt.Sprint(math.Ceil(full.RetryAfter.Seconds())))
		http.Error(w, "too many events", http.StatusTooManyRequests)
	case errors.Is(err, stream.ErrInvalidRecord), errors.Is(err, stream.ErrRecordTooLarge):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case err != nil: // the job may be stored, but its id makes a repeat safe
		slog.Error("cannot enqueue an event", "error", err)
		http.Error(w, "send the event again", http.StatusServiceUnavailable)
	default: // also for a duplicate
		w.WriteHeader(http.StatusAccepted)
	}
}

// post makes one attempt. Its context ends after the kind's Timeout.
func (s *Service) post(ctx context.Context, j *job.Job[Event]) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.endpoints[j.Args.Customer], strings.NewReader(j.Args.Body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Idempotency-Key", j.Token()) // a crash or a timeout can repeat a post that has arrived
	response, err := s.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	switch {
	case response.StatusCode == http.StatusGone:
		return stream.Reject(errors.New(response.Status)) // the job is dead, and the customer's next event goes out
	case response.StatusCode >= 300:
		return errors.New(response.Status) // the job is retried, and the customer's later events are held
	}
	return nil
}
