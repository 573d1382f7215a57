package main

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/tests/upgrade"
)

func (s *Service) kindOf(o upgrade.Order) job.Kind[string] {
	return job.Kind[string]{Name: o.Kind, Topic: s.config.Queue, Key: func(string) string { return o.Key }}
}

func headersOf(o upgrade.Order) (headers []stream.Header) {
	if o.ID != "" {
		headers = append(headers, stream.JobID(o.ID))
	}
	if o.Delay > 0 {
		headers = append(headers, stream.NotBefore(time.Now().Add(o.Delay)))
	}
	if o.Replaces {
		headers = append(headers, stream.Replace(o.Limit))
	}
	return headers
}

func (s *Service) recordOf(o upgrade.Order) (stream.Record, error) {
	return s.kindOf(o).Record(nil, o.Args, headersOf(o)...)
}

// Enqueue returns the ticket as JSON.
func (s *Service) Enqueue(o upgrade.Order, stored *[]byte) error {
	ticket, err := s.kindOf(o).Enqueue(s.ctx, s.queue, o.Args, headersOf(o)...)
	if err == nil {
		*stored, err = json.Marshal(ticket)
	}
	return err
}

// backlog is more records than a queue reads for one call.
const backlog = 20_000

// ReplaceUnread enqueues a replacement where a queue without instances does not read it: behind a backlog, which stops a server, and
// behind an open transaction, which stops a keeper on Kafka. Both have only duplicates of the job that it replaces.
func (s *Service) ReplaceUnread(o upgrade.Order, _ *none) error {
	replacement, err := s.recordOf(o)
	if err != nil {
		return err
	}
	duplicate, err := s.recordOf(upgrade.Order{Kind: o.Kind, ID: o.ID, Args: "duplicate"})
	if err != nil {
		return err
	}
	producer, err := s.client.NewProducer(s.ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	if _, err := producer.ProduceAll(s.ctx, slices.Repeat([]stream.Record{duplicate}, backlog), nil); err != nil {
		return err
	}
	if err := s.leaveInTxn(duplicate); err != nil {
		return err
	}
	_, err = s.jobs.Enqueue(s.ctx, producer, &replacement)
	return err
}

func (s *Service) leaveInTxn(r stream.Record) error {
	config := stream.ProducerConfig{TransactionalID: s.config.Queue, TransactionTimeout: 10 * time.Minute}
	producer, err := s.client.NewProducer(s.ctx, config)
	if err != nil {
		return err
	}
	if s.txn, err = producer.Begin(s.ctx); err != nil {
		return err
	}
	_, err = s.txn.ProduceSync(s.ctx, &r)
	return err
}

// Result waits for the job of a ticket from Enqueue.
func (s *Service) Result(stored []byte, result *string) (err error) {
	ticket := job.Ticket{Queue: s.queue}
	if err := json.Unmarshal(stored, &ticket); err != nil {
		return err
	}
	*result, err = job.Result[string](s.ctx, ticket)
	return err
}

// ResultOf waits for the job with an id.
func (s *Service) ResultOf(id string, result *string) (err error) {
	*result, err = job.ResultOf[string](s.ctx, s.queue, id)
	return err
}

// Signal sends a signal to the job with the id.
func (s *Service) Signal(signal upgrade.Signal, _ *none) error {
	return job.Signal(s.ctx, s.queue, signal.ID, signal.Name, signal.Value)
}

// RunNow returns the number of jobs with the id that it has changed.
func (s *Service) RunNow(id string, n *int) (err error) {
	*n, err = s.jobs.RunNow(s.ctx, stream.JobFilter{ID: id})
	return err
}

// Cancel returns the number of jobs with the id that it has finished.
func (s *Service) Cancel(id string, n *int) (err error) {
	*n, err = s.jobs.Cancel(s.ctx, stream.JobFilter{ID: id})
	return err
}

// List returns the open and dead jobs with an id, or for "" all.
func (s *Service) List(id string, all *[]upgrade.Job) error {
	for j, err := range s.jobs.List(s.ctx, stream.JobFilter{ID: id}) {
		if err != nil {
			return err
		}
		if j.State == stream.JobFinished {
			continue
		}
		described, err := s.describe(j)
		if err != nil {
			return err
		}
		*all = append(*all, described)
	}
	return nil
}

func (s *Service) describe(j stream.Job) (upgrade.Job, error) {
	d := upgrade.Job{
		ID: j.ID, State: j.State.String(), LastError: j.LastError, Attempts: j.Attempts, Suspended: j.Suspended,
		Notes: map[string]int{},
	}
	notes, err := s.jobs.NotesOf(s.ctx, j)
	if err != nil {
		return d, err
	}
	for name, value := range notes {
		d.Notes[name] = len(value)
	}
	for child, err := range s.jobs.ChildrenOf(s.ctx, j) {
		if err != nil {
			return d, err
		}
		d.Children = append(d.Children, child.Outcome.String())
	}
	return d, json.Unmarshal(j.Value, &d.Args)
}
