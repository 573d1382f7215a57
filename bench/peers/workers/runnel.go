package main

import (
	"context"
	"net"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

const (
	name = "jobs" // of the topic and the queue
	keys = 10_000
)

type runnelService struct {
	*trial
	address  string
	producer stream.Producer
	jobs     *stream.Jobs
	queues   []stream.Queue
}

func openRunnel(t *trial) (service, error) {
	s := &runnelService{trial: t}
	if err := s.startServer(); err != nil {
		return nil, err
	}
	for range t.instances {
		if err := s.startInstance(); err != nil {
			return nil, err
		}
	}
	client, err := s.connect()
	if err != nil {
		return nil, err
	}
	s.jobs = stream.JobsOf(client, name)
	s.producer, err = client.NewProducer(t.ctx, stream.ProducerConfig{})
	return s, err
}

func (s *runnelService) startServer() error {
	eng, err := stream.Open(s.dir, &stream.Options{AutoCreate: &stream.TopicConfig{}})
	if err != nil {
		return err
	}
	s.onClose(eng.Close)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	s.address = listener.Addr().String()
	_, err = wire.Serve(eng, listener, nil)
	return err
}

func (s *runnelService) connect() (stream.Client, error) {
	client, err := cluster.Connect(s.ctx, []string{s.address}, &cluster.Options{FullQueues: true})
	if err == nil {
		s.onClose(client.Close)
	}
	return client, err
}

func (s *runnelService) startInstance() error {
	client, err := s.connect()
	if err != nil {
		return err
	}
	q, err := client.NewQueue(s.ctx, stream.QueueConfig{
		Group: name, Topics: []string{name}, Workers: workers / s.instances, PerKey: 1, DedupWindow: time.Hour,
	})
	if err != nil {
		return err
	}
	s.queues = append(s.queues, q)
	go q.Run(s.ctx, func(_ context.Context, d *stream.Delivery) error {
		n, err := strconv.Atoi(d.ID)
		s.handle(n, string(d.Value))
		return err
	})
	return nil
}

func (s *runnelService) enqueue(n int) (isDuplicate bool, err error) {
	ticket, err := s.jobs.Enqueue(s.ctx, s.producer, &stream.Record{
		Topic: name, Key: []byte(strconv.Itoa(n % keys)), Value: []byte(payloadOf(n)),
		Headers: []stream.Header{stream.JobID(strconv.Itoa(n))},
	})
	return ticket.Duplicate, err
}

func (s *runnelService) stopWorkers() error {
	return harness.Parallel(len(s.queues), func(i int) error { return s.queues[i].Close(s.ctx) })
}

func (s *runnelService) countUnfinished() (n int, _ error) {
	for _, err := range s.jobs.List(s.ctx, stream.JobFilter{}) {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}
