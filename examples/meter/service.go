package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/state"
)

// service is the meter with its queue of notices and its HTTP routes.
type service struct {
	meter     *state.Shards
	notices   *job.Queue
	transport http.RoundTripper // to the other instances
}

// openService takes the function that warns a customer.
func openService(ctx context.Context, c stream.Client, config state.Config, shards int, warn func(customer string) error) (*service, error) {
	meter, err := newMeter(c, config, shards)
	if err != nil {
		return nil, err
	}
	if _, err := c.Admin().EnsureTopic(ctx, Plans.Topic, stream.TopicConfig{Cleanup: stream.CleanupCompact}); err != nil {
		return nil, err
	}
	if _, err = c.Admin().Topics(ctx, Events.Topic); errors.Is(err, stream.ErrUnknownTopic) { // a request may come before Run
		_, err = c.Admin().EnsureTopic(ctx, Events.Topic, stream.TopicConfig{Partitions: shards})
	}
	if err != nil {
		return nil, err
	}
	notices, err := job.Open(ctx, c, job.Config{
		Name: WarnOfQuota.Topic, Queue: stream.QueueConfig{DedupWindow: 24 * time.Hour}, Logger: config.Logger,
	})
	if err != nil {
		return nil, err
	}
	WarnOfQuota.Handle(notices, func(ctx context.Context, j *job.Job[string]) error { return warn(j.Args) })
	return &service{meter, notices, &http.Transport{ResponseHeaderTimeout: 10 * time.Second}}, nil
}

// run works until ctx ends, or the meter or the queue fails.
func (s *service) run(ctx context.Context) error {
	ctx, stop := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		stop(s.notices.Run(ctx))
	}()
	stop(s.meter.Run(ctx))
	<-done
	return context.Cause(ctx)
}

func (s *service) routes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /events", route(s.postEvent))
	mux.Handle("PUT /plans/{customer}", route(s.putPlan))
	mux.Handle("GET /usage/{customer}", route(s.getUsage))
	mux.Handle("GET /ready", route(func(_ http.ResponseWriter, r *http.Request) error { return s.meter.Ready(r.Context()) }))
	return http.MaxBytesHandler(mux, 64<<10)
}

// postEvent gives an event without a time the present one, and stores it. If the body is no event,
// the meter moves it to the topic meter.dead.
func (s *service) postEvent(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return errors.Join(errBadRequest, err)
	}
	var e Event
	if json.Unmarshal(body, &e) == nil && e.Customer != "" && e.At.IsZero() {
		e.At = time.Now()
		if body, err = json.Marshal(e); err != nil {
			return err
		}
	}
	event := stream.Record{Topic: Events.Topic, Key: []byte(cmp.Or(e.Customer, "nobody")), Value: body}
	_, err = s.notices.Producer().ProduceSync(r.Context(), &event)
	return err
}

func (s *service) putPlan(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	if err == nil {
		err = json.Unmarshal(body, new(Plan))
	}
	if err != nil {
		return errors.Join(errBadRequest, err)
	}
	plan := stream.Record{Topic: Plans.Topic, Key: []byte(r.PathValue("customer")), Value: body}
	_, err = s.notices.Producer().ProduceSync(r.Context(), &plan)
	return err
}

func (s *service) getUsage(w http.ResponseWriter, r *http.Request) error {
	usage, err := usageOf(r.Context(), s.meter, r.PathValue("customer"))
	if owner, ok := errors.AsType[*state.NotOwnerError](err); ok {
		return s.forward(w, r, owner)
	}
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(usage)
}

// maxHops keeps a request from circling while the instances learn of a new owner.
const maxHops = 3

// forward lets the owner of a shard answer.
func (s *service) forward(w http.ResponseWriter, r *http.Request, owner *state.NotOwnerError) error {
	target, err := url.Parse(owner.Address)
	if err != nil || target.Host == "" || len(r.Header.Values("Meter-Hop")) >= maxHops {
		return owner
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = s.transport
	proxy.ErrorHandler = func(_ http.ResponseWriter, _ *http.Request, cause error) { err = cause }
	r.Header.Add("Meter-Hop", target.Host)
	proxy.ServeHTTP(w, r)
	return err
}

var errBadRequest = errors.New("bad request")

// route answers an error with a status.
type route func(http.ResponseWriter, *http.Request) error

func (handle route) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := handle(w, r); errors.Is(err, errBadRequest) {
		http.Error(w, err.Error(), http.StatusBadRequest)
	} else if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}
