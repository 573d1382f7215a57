package main

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
)

const (
	callers = 256
	keys    = 10_000
)

// work runs the queues. The channel gets the id of each job whose work is done.
func (s *service) work(queues []stream.Queue, jobs int, each time.Duration) <-chan string {
	done := make(chan string, 2*jobs)
	for _, q := range queues {
		go q.Run(s.ctx, func(_ context.Context, d *stream.Delivery) error {
			time.Sleep(each)
			done <- d.ID
			return nil
		})
	}
	return done
}

func (s *service) job(n int, headers ...stream.Header) *stream.Record {
	return &stream.Record{
		Topic: s.name, Key: []byte(strconv.Itoa(n % keys)), Value: make([]byte, 100),
		Headers: append(headers, stream.JobID(strconv.Itoa(n))),
	}
}

func (s *service) enqueue(from *instance, n int) error {
	_, err := stream.JobsOf(from.Client, s.name).Enqueue(s.ctx, from.producer, s.job(n))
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

// rate measures how many jobs are enqueued and run in a second. All instances do both.
func rate(jobs, workers int, each time.Duration) func(*service) (float64, error) {
	return func(s *service) (float64, error) {
		queues, err := s.open(workers)
		if err != nil {
			return 0, err
		}
		done := s.work(queues, jobs, each)
		began := time.Now()
		var last atomic.Int64
		err = harness.Parallel(callers, func(int) (err error) {
			for n := int(last.Add(1)); n <= jobs && err == nil; n = int(last.Add(1)) {
				err = s.enqueue(s.instances[n%len(s.instances)], n)
			}
			return err
		})
		if err == nil {
			err = s.await(done, jobs)
		}
		return float64(jobs) / time.Since(began).Seconds(), err
	}
}

// roundTrip has the last instance enqueue a job, and waits until that has run.
func (s *service) roundTrip(done <-chan string, n int) (time.Duration, error) {
	time.Sleep(5 * time.Millisecond)
	began := time.Now()
	err := s.enqueue(s.last(), n)
	if err == nil {
		err = s.await(done, 1)
	}
	return time.Since(began), err
}

// delay leaves the jobs to the last instance, so that none takes the keeper's shortcut.
func delay(s *service) (float64, error) {
	queues, err := s.open(8)
	if err != nil {
		return 0, err
	}
	delays := make([]float64, 200)
	done := s.work(queues[len(queues)-1:], len(delays), 0)
	for n := range delays {
		took, err := s.roundTrip(done, n)
		if err != nil {
			return 0, err
		}
		delays[n] = float64(took.Microseconds())
	}
	return median(delays), nil
}

// takeover measures the longest round trip of the second instance while the first one goes.
func takeover(backlog int, isKilled bool) func(*service) (float64, error) {
	return func(s *service) (float64, error) {
		queues, err := s.open(8)
		if err == nil {
			err = s.schedule(backlog)
		}
		if err != nil {
			return 0, err
		}
		done := s.work(queues[1:], 1, 0)
		if _, err := s.roundTrip(done, backlog); err != nil {
			return 0, err
		}

		closing, abort := context.WithCancel(s.ctx)
		defer abort()
		if isKilled {
			s.instances[0].cutOff()
			abort()
		}
		var isGone atomic.Bool
		go func() {
			_ = queues[0].Close(closing) // after a kill it fails
			isGone.Store(true)
		}()
		var longest time.Duration
		for n, isLast := backlog+1, false; !isLast; n++ {
			isLast = isGone.Load()
			took, err := s.roundTrip(done, n)
			if err != nil {
				return 0, err
			}
			longest = max(longest, took)
		}
		return float64(longest.Milliseconds()), s.checkScheduled(backlog)
	}
}

// schedule enqueues jobs for next month.
func (s *service) schedule(jobs int) error {
	due := time.Now().AddDate(0, 1, 0)
	for n := range jobs {
		s.last().producer.Produce(s.ctx, s.job(n, stream.NotBefore(due.Add(time.Duration(n)*time.Second))), nil)
	}
	return s.last().producer.Flush(s.ctx)
}

func (s *service) checkScheduled(want int) error {
	groups, err := s.last().Admin().Groups(s.ctx, s.name)
	if err == nil && groups[0].Queue.Scheduled != int64(want) {
		err = fmt.Errorf("%d of %d scheduled jobs are left", groups[0].Queue.Scheduled, want)
	}
	return err
}
