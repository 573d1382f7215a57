package main

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net"
	"os"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// service is the instances of one measurement. On Kafka, the first one runs the queue.
type service struct {
	ctx       context.Context
	name      string // of the topic and the queue
	instances []*instance
}

type instance struct {
	stream.Client
	producer stream.Producer
	// cutOff ends all its connections for good, which to the others is a kill.
	cutOff context.CancelFunc
}

func (r row) run(ctx context.Context, seeds []string) (_ float64, err error) {
	dir, err := os.MkdirTemp(*parentDir, "runnel-bench-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	var eng *stream.Engine
	if r.place != onKafka {
		if eng, err = stream.Open(dir, nil); err != nil {
			return 0, err
		}
		defer eng.Close()
		if seeds, err = serve(eng); err != nil {
			return 0, err
		}
	}

	s := &service{ctx: ctx, name: "jobs-" + rand.Text()}
	defer func() {
		for _, in := range slices.Backward(s.instances) {
			err = errors.Join(err, in.Close())
		}
	}()
	for range r.instances {
		in := &instance{Client: eng}
		if r.place != embedded {
			if in, err = connect(ctx, seeds, dir); err != nil {
				return 0, err
			}
		}
		s.instances = append(s.instances, in)
		if in.producer, err = in.NewProducer(ctx, stream.ProducerConfig{}); err != nil {
			return 0, err
		}
	}
	if err := s.last().Admin().CreateTopic(ctx, s.name, stream.TopicConfig{}); err != nil {
		return 0, err
	}
	return r.measure(s)
}

func serve(eng *stream.Engine) (seeds []string, _ error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	_, err = wire.Serve(eng, listener, nil)
	return []string{listener.Addr().String()}, err
}

func connect(ctx context.Context, seeds []string, cacheDir string) (*instance, error) {
	alive, cutOff := context.WithCancel(context.Background())
	o := &cluster.Options{FullQueues: true, CacheDir: cacheDir}
	o.Dial = func(_ context.Context, network, address string) (net.Conn, error) {
		nc, err := new(net.Dialer).DialContext(alive, network, address)
		if err == nil {
			context.AfterFunc(alive, func() { _ = nc.Close() })
		}
		return nc, err
	}
	if *verbose {
		o.Logger = slog.Default()
	}
	c, err := cluster.Connect(ctx, seeds, o)
	return &instance{Client: c, cutOff: cutOff}, err
}

func (s *service) last() *instance { return s.instances[len(s.instances)-1] }

// open opens the queue in each instance.
func (s *service) open(workers int) (queues []stream.Queue, _ error) {
	for _, in := range s.instances {
		q, err := in.NewQueue(s.ctx, stream.QueueConfig{
			Group: s.name, Topics: []string{s.name}, Workers: workers, PerKey: 1, DedupWindow: time.Hour,
		})
		if err != nil {
			return nil, err
		}
		queues = append(queues, q)
	}
	return queues, nil
}
