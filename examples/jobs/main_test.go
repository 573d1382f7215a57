package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A good job is accepted, a failing one is dead after three attempts, and an empty one after the first.
func TestJobsAreRetriedAndSetAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, vfs.NewSim(1))
		for _, job := range []string{"fail", "", "hello"} {
			s.post(job, http.StatusAccepted)
		}
		time.Sleep(time.Minute)
		var dead []string
		for d, err := range s.eng.Admin().DeadLetters(t.Context(), "pool") {
			testkit.Check(t, err)
			dead = append(dead, fmt.Sprint(d.Attempts, " ", d.Reason))
		}
		testkit.Eq(t, "dead jobs", dead, []string{"3 failed on request", "1 empty job"})
		s.wantAccepted(1)
	})
}

// A job that is too large, or that the disk has no room for, gets an error and does not run.
func TestRefusedJobsDoNotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		s := start(t, disk)
		s.post(strings.Repeat("x", 64<<10+1), http.StatusBadRequest)
		disk.SetFree(0)
		s.post("hello", http.StatusServiceUnavailable)
		disk.SetFree(1 << 40)
		time.Sleep(time.Minute)
		s.wantAccepted(0)
	})
}

// A shutdown finishes the running jobs and leaves the rest for the next start. After a crash all of them run.
func TestJobsOutliveTheService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		s := start(t, disk)
		for range 10 {
			s.post("hello", http.StatusAccepted)
		}
		time.Sleep(time.Second / 2)
		crashed := disk.Crash()
		s.stop()
		s.wantAccepted(8)

		afterShutdown, afterCrash := start(t, disk.Crash()), start(t, crashed)
		time.Sleep(time.Minute)
		afterShutdown.wantAccepted(2)
		afterCrash.wantAccepted(10)
	})
}

type service struct {
	t      *testing.T
	eng    *stream.Engine
	client http.Client
	stop   func() // returns when serve has returned
}

func start(t *testing.T, disk *vfs.Sim) *service {
	eng := testkit.Must(stream.Open("/data", &stream.Options{FS: disk}))(t)
	ctx, cancel := context.WithCancel(t.Context())
	ln, done := make(pipeListener), make(chan struct{})
	go func() {
		defer close(done)
		serve(ctx, eng, ln)
	}()
	s := &service{t, eng, http.Client{Transport: &http.Transport{DialContext: ln.dial}}, func() { cancel(); <-done }}
	t.Cleanup(func() {
		s.stop()
		testkit.Check(t, eng.Close())
	})
	return s
}

func (s *service) post(job string, wantStatus int) {
	s.t.Helper()
	resp := testkit.Must(s.client.Post("http://jobs.invalid/jobs", "text/plain", strings.NewReader(job)))(s.t)
	defer resp.Body.Close()
	testkit.Eq(s.t, "status", resp.StatusCode, wantStatus)
}

func (s *service) wantAccepted(n int64) {
	s.t.Helper()
	testkit.Eq(s.t, "accepted jobs", s.eng.Metrics().Queues["pool"].Accepted, n)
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
