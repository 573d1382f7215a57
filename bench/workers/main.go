// Workers measures a queue whose workers connect with cluster.Options.FullQueues, beside the embedded queue.
//
//	go run ./bench/workers -dir /mnt/data
//
// The server and the instances share this process, and talk over loopback TCP. Jobs have 100 bytes, an id and a key. A job
// that runs twice gives exit status 1.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

const (
	name    = "jobs" // of the topic and the queue
	callers = 256
	keys    = 10_000
)

type row struct {
	title     string
	instances int // 0: the queue is embedded
	measure   func(*service) (float64, error)
}

func rows() []row {
	all := []row{
		{"jobs/s, 256 workers, embedded", 0, rate(100_000, 256, 0)},
		{"jobs/s, 256 workers, 1 instance", 1, rate(100_000, 256, 0)},
		{"µs from Enqueue to an idle handler, embedded", 0, delay},
		{"µs from Enqueue to an idle handler, 1 instance", 1, delay},
	}
	for _, n := range []int{1, 2, 4, 8} {
		title := fmt.Sprintf("jobs/s of 20 ms each, %d × 16 workers", n)
		all = append(all, row{title, n, rate(1600*n, 16, 20*time.Millisecond)})
	}
	return all
}

func main() {
	dir := flag.String("dir", os.TempDir(), "directory for the engine's files")
	rounds := flag.Int("rounds", 3, "rounds, in each of which all rows take turns")
	flag.Parse()
	fmt.Printf("%v\n\n", machine.Describe(*dir))

	ctx := harness.Interruptible()
	results := map[string][]float64{}
	for range max(*rounds, 1) {
		for _, r := range rows() {
			result, err := r.run(ctx, *dir)
			if err != nil {
				log.Fatalf("%s: %v", r.title, err)
			}
			results[r.title] = append(results[r.title], result)
		}
	}
	for _, r := range rows() {
		all := results[r.title]
		fmt.Printf("%-48s %8.0f (%.0f to %.0f)\n", r.title, median(all), slices.Min(all), slices.Max(all))
	}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// service is the clients of one measurement. The first one enqueues.
type service struct {
	ctx      context.Context
	clients  []stream.Client
	producer stream.Producer
	jobs     *stream.Jobs
}

func (r row) run(ctx context.Context, parent string) (_ float64, err error) {
	dir, err := os.MkdirTemp(parent, "runnel-bench-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	eng, err := stream.Open(dir, &stream.Options{AutoCreate: &stream.TopicConfig{}})
	if err != nil {
		return 0, err
	}
	s := &service{ctx: ctx}
	defer func() {
		for _, c := range append(s.clients, eng) {
			err = errors.Join(err, c.Close())
		}
	}()
	if err := s.connect(eng, r.instances); err != nil {
		return 0, err
	}
	if s.producer, err = s.clients[0].NewProducer(ctx, stream.ProducerConfig{}); err != nil {
		return 0, err
	}
	s.jobs = stream.JobsOf(s.clients[0], name)
	return r.measure(s)
}

func (s *service) connect(eng *stream.Engine, instances int) error {
	if instances == 0 {
		s.clients = []stream.Client{eng}
		return nil
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	server, err := wire.Serve(eng, listener, nil)
	if err != nil {
		return err
	}
	for range instances {
		c, err := cluster.Connect(s.ctx, []string{server.Addr()}, &cluster.Options{FullQueues: true})
		if err != nil {
			return err
		}
		s.clients = append(s.clients, c)
	}
	return nil
}

// work runs the queue on each client. The channel gets the id of each job whose work is done.
func (s *service) work(jobs, workers int, each time.Duration) (<-chan string, error) {
	done := make(chan string, 2*jobs)
	for _, c := range s.clients {
		config := stream.QueueConfig{Group: name, Topics: []string{name}, Workers: workers, PerKey: 1, DedupWindow: time.Hour}
		q, err := c.NewQueue(s.ctx, config)
		if err != nil {
			return nil, err
		}
		go q.Run(s.ctx, func(_ context.Context, d *stream.Delivery) error {
			time.Sleep(each)
			done <- d.ID
			return nil
		})
	}
	return done, nil
}

func (s *service) enqueue(n int) error {
	_, err := s.jobs.Enqueue(s.ctx, s.producer, &stream.Record{
		Topic: name, Key: []byte(strconv.Itoa(n % keys)), Value: make([]byte, 100),
		Headers: []stream.Header{stream.JobID(strconv.Itoa(n))},
	})
	return err
}

// await waits for that many different jobs.
func (s *service) await(done <-chan string, jobs int) error {
	seen := make(map[string]bool, jobs)
	for range jobs {
		select {
		case id := <-done:
			if seen[id] {
				return fmt.Errorf("job %s has run twice", id)
			}
			seen[id] = true
		case <-s.ctx.Done():
			return s.ctx.Err()
		}
	}
	return nil
}

// rate measures how many jobs are enqueued and run in a second.
func rate(jobs, workers int, each time.Duration) func(*service) (float64, error) {
	return func(s *service) (float64, error) {
		done, err := s.work(jobs, workers, each)
		if err != nil {
			return 0, err
		}
		began := time.Now()
		var last atomic.Int64
		err = harness.Parallel(callers, func(int) (err error) {
			for n := int(last.Add(1)); n <= jobs && err == nil; n = int(last.Add(1)) {
				err = s.enqueue(n)
			}
			return err
		})
		if err == nil {
			err = s.await(done, jobs)
		}
		return float64(jobs) / time.Since(began).Seconds(), err
	}
}

func delay(s *service) (float64, error) {
	delays := make([]float64, 200)
	done, err := s.work(len(delays), 8, 0)
	for n := 0; n < len(delays) && err == nil; n++ {
		time.Sleep(5 * time.Millisecond)
		began := time.Now()
		if err = s.enqueue(n); err == nil {
			err = s.await(done, 1)
		}
		delays[n] = float64(time.Since(began).Microseconds())
	}
	return median(delays), err
}
