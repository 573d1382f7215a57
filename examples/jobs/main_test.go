package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A good job is accepted, a failing one is dead after three attempts, and an empty one after the first.
func TestJobsAreRetriedAndSetAside(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		s := start(t, eng)
		for _, job := range []string{"fail", "", "hello"} {
			s.post(job, http.StatusAccepted)
		}
		time.Sleep(time.Minute)
		var dead []string
		filter := stream.JobFilter{States: []stream.JobState{stream.JobDead}}
		for d, err := range eng.Jobs("pool").List(t.Context(), filter) {
			if err != nil {
				t.Fatal(err)
			}
			dead = append(dead, fmt.Sprint(d.Attempts, " ", d.LastError))
		}
		if want := []string{"3 failed on request", "1 empty job"}; !slices.Equal(dead, want) {
			t.Fatalf("dead jobs: got %q, want %q", dead, want)
		}
		s.wantAccepted(1)
	})
}

// A job that is too large, or that the disk has no room for, gets an error and does not run.
func TestRefusedJobsDoNotRun(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		s := start(t, eng)
		s.post(strings.Repeat("x", 64<<10+1), http.StatusBadRequest)
		makeRoom := streamtest.FillDisk(t, eng)
		s.post("hello", http.StatusServiceUnavailable)
		makeRoom()
		time.Sleep(time.Minute)
		s.wantAccepted(0)
	})
}

// A shutdown finishes the running jobs, and leaves the rest for the next start.
func TestShutdownFinishesRunningJobs(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		s := startBusy(t, eng)
		s.stop()
		s.wantAccepted(8)

		s = start(t, streamtest.PowerCut(t, eng))
		time.Sleep(time.Minute)
		s.wantAccepted(2)
	})
}

// After a power cut, the jobs that were running and those that waited all run.
func TestJobsSurviveAPowerCut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		startBusy(t, eng)
		s := start(t, streamtest.PowerCut(t, eng))
		time.Sleep(time.Minute)
		s.wantAccepted(10)
	})
}

type service struct {
	t      *testing.T
	eng    *stream.Engine
	client http.Client
	stop   func() // returns when serve has returned
}

func start(t *testing.T, eng *stream.Engine) *service {
	listener := make(pipeListener)
	stop := streamtest.Go(t, func(ctx context.Context) error {
		serve(ctx, eng, listener)
		return nil
	})
	return &service{t, eng, http.Client{Transport: &http.Transport{DialContext: listener.dial}}, stop}
}

// startBusy starts a service whose 8 workers are in the middle of a job, while 2 more jobs wait.
func startBusy(t *testing.T, eng *stream.Engine) *service {
	s := start(t, eng)
	for range 10 {
		s.post("hello", http.StatusAccepted)
	}
	time.Sleep(time.Second / 2)
	return s
}

func (s *service) post(job string, wantStatus int) {
	s.t.Helper()
	resp, err := s.client.Post("http://jobs.invalid/jobs", "text/plain", strings.NewReader(job))
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != wantStatus {
		s.t.Fatalf("status %d, want %d", resp.StatusCode, wantStatus)
	}
}

func (s *service) wantAccepted(want int64) {
	s.t.Helper()
	if got := s.eng.Metrics().Queues["pool"].Accepted; got != want {
		s.t.Fatalf("%d jobs accepted, want %d", got, want)
	}
}

// pipeListener is a listener in memory. A socket would keep virtual time from advancing.
type pipeListener chan net.Conn

func (l pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	l <- server
	return client, nil
}

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }
