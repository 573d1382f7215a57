package main

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// The topics.
const (
	urgent  = "urgent"
	normal  = "normal"
	nightly = "nightly"
)

var queueConfig = stream.QueueConfig{
	Group:      "webhooks",
	Topics:     []string{urgent, nightly, normal},
	Prioritize: true, // in this order
	Workers:    16,
	// A job's key is its customer. So each customer's webhooks go one at a time and in order, and a slow customer holds
	// up no other. An urgent webhook is in another topic, and may run beside a normal one.
	PerKey:       1,
	DedupWindow:  24 * time.Hour,     // how long a delivered webhook has a status, and its repeats are dropped
	KeepDead:     7 * 24 * time.Hour, // how long a failed one is kept
	MaxRunTime:   30 * time.Second,   // for a customer's answer
	DrainTimeout: 5 * time.Second,    // for running deliveries at a stop
}

var nightlyReport = cron.Job{Name: "report", Schedule: "0 3 * * *", Topic: nightly} // at 3:00 UTC

type service struct {
	urls      customers
	transport http.RoundTripper
	logger    *slog.Logger

	// run sets these.
	producer stream.Producer
	jobs     *stream.Jobs
}

// run serves until ctx ends or a part of the service fails. It returns when running requests and jobs have ended.
func (s *service) run(ctx context.Context, eng *stream.Engine, listener net.Listener) error {
	for _, topic := range queueConfig.Topics {
		// Only open and dead jobs take room on the disk.
		if _, err := eng.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{DeleteFinished: true}); err != nil {
			return err
		}
	}
	queue, err := eng.NewQueue(ctx, queueConfig)
	if err != nil {
		return err
	}
	s.jobs = eng.Jobs(queueConfig.Group)
	s.producer, err = eng.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}

	server := &http.Server{Handler: s.routes(), ReadTimeout: 10 * time.Second, WriteTimeout: 20 * time.Second}
	running, stop := context.WithCancelCause(ctx)
	var parts sync.WaitGroup
	parts.Go(func() { stop(server.Serve(listener)) })
	parts.Go(func() { stop(queue.Run(running, s.work)) })
	parts.Go(func() { stop(cron.Run(running, eng, cron.Config{Jobs: []cron.Job{nightlyReport}, Logger: s.logger})) })

	<-running.Done()
	err = server.Shutdown(context.Background())
	parts.Wait()
	if ctx.Err() == nil {
		return context.Cause(running)
	}
	return err
}

// work does one attempt at a job.
func (s *service) work(ctx context.Context, job *stream.Delivery) error {
	if job.Topic == nightly {
		return s.report(ctx)
	}
	return s.deliver(ctx, job)
}

// report logs how many failed webhooks each customer has.
func (s *service) report(ctx context.Context) error {
	failed := map[string]int{}
	for job, err := range s.jobs.List(ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}}) {
		if err != nil {
			return err
		}
		failed[string(job.Key)]++
	}
	s.logger.Info("nightly report", "failed", failed)
	return nil
}
