//go:build linux

package upgrade

import (
	"flag"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
)

var (
	isWanted     = flag.Bool("upgrade", false, "run TestDeployFromTheRelease, which needs git, and for Kafka also Java and Maven")
	showsLogs    = flag.Bool("upgrade.log", false, "show the logs of the processes even if the test passes")
	kafkaVersion = flag.String("kafka.version", "", "the version of Kafka")
)

// What the processes log, or say in errors.
const (
	isKeeper = "this instance runs the queue"
	isTooNew = "upgrade the server, or on Kafka call Run in an upgraded instance first"
	isTooOld = "of Runnel's protocol, and the caller version 1; upgrade the caller"

	isLaterFormat = "has the format 2 of a later Runnel, and this program reads 1"
)

// site is one queue, on a server or on Kafka.
type site struct {
	*testing.T
	released, checkout string // programs
	address            string
}

func TestDeployFromTheRelease(t *testing.T) {
	if !*isWanted {
		t.Skip("it needs -upgrade")
	}
	released, checkout := build(t)
	for name, scenario := range map[string]func(*site){"runnel": onServer, "kafka": onKafka} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			scenario(&site{T: t, released: released, checkout: checkout})
		})
	}
}

// instance starts a process that connects, and then runs the verbs.
func (s *site) instance(program, role string, verbs ...string) *process {
	s.Helper()
	p := start(s.T, program, role)
	p.do("connect", s.address)
	for _, verb := range verbs {
		p.do(verb, "")
	}
	return p
}

// onServer upgrades one worker before the server, and leaves others for after it.
func onServer(s *site) {
	listener := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(s)
	defer listener.Close()
	socket := kit.Must(listener.(*net.TCPListener).File())(s) // it outlives each server, so that nothing else takes the port
	defer socket.Close()
	s.address = listener.Addr().String()
	dir := s.TempDir()
	server := start(s.T, s.released, "server", socket)
	server.do("serve", dir)

	s.deploy(func(worker *process) {
		worker.do("run", "")
		kit.Check(s, server.stop())
		server = start(s.T, s.checkout, "server", socket)
		server.do("serve", dir)
	})
	server.awaitLog(isTooOld)
}

// onKafka deploys while a released instance leads the group, and then tries to roll back. The new worker's steps have raised the
// queue's format, so the release is refused, both while it runs and after a restart. The checkout then carries on.
func onKafka(s *site) {
	kafka := kit.Must(realkafka.Start(s.Context(), realkafka.Options{Version: *kafkaVersion}))(s)
	s.Cleanup(func() { kit.Check(s, kafka.Close()) })
	s.address = kafka.Addrs[0]

	old, worker := s.deploy(func(worker *process) {
		worker.wantLogged(isKeeper, 0)
		worker.do("run", "")
		worker.awaitLog(isKeeper)
	})

	terms := old.log.Count(isKeeper)
	kit.Check(s, worker.stop())
	old.awaitLog(isLaterFormat)
	s.Logf("the %s has stopped: %v", old.name, old.stop()) // its Close needs a keeper, so it may fail
	old.wantLogged(isKeeper, terms)

	restarted := s.instance(s.released, "restarted worker")
	err := restarted.begin("open", "")()
	if got := fmt.Sprint(err); !strings.HasPrefix(got, "[not supported]") || !strings.Contains(got, isLaterFormat) {
		s.Errorf("Open in the %s gives %v, want ErrUnsupported with %q", restarted.name, err, isLaterFormat)
	}
	kit.Check(s, restarted.stop())

	s.instance(s.checkout, "enqueuer", "open").do("enqueue", "without workers")
	successor := s.instance(s.checkout, "worker after the rollback", "open", "run")
	successor.do("result", "without workers")
	successor.do("result", "held")
	s.wantWork(successor, "after the rollback")
	successor.do("check that no job is left", "")
}

// deploy starts a worker of the checkout beside released ones, of which one is inside a job. upgrade has to make the new worker
// run, with a keeper of its version. The released worker that deploy returns is still running.
func (s *site) deploy(upgrade func(worker *process)) (old, worker *process) {
	old = s.instance(s.released, "worker", "open", "run")
	old.do("enqueue", "held")
	old.awaitLog("second step of held.")
	leaving := s.instance(s.released, "worker that leaves", "open")

	worker = s.instance(s.checkout, "worker", "open")
	worker.do("release", "")
	s.wantRefusals(worker, isTooNew, "early")
	s.wantWork(old, "before the deploy")
	worker.wantLogged(isTooNew, 1)

	leaving.do("run", "")
	upgrade(worker)
	s.wantWork(worker, "after the deploy")
	old.do("release", "")
	stopped := make(chan string)
	go func() {
		began := time.Now()
		err := leaving.stop()
		stopped <- fmt.Sprintf("the %s has stopped after %v: %v", leaving.name, time.Since(began).Round(time.Second), err)
	}()
	opened := s.instance(s.released, "late worker").begin("open", "")
	s.wantRefusals(old, isTooOld, "late")
	s.wantRefusal("Open", opened(), isTooOld)
	s.Log(<-stopped)

	worker.do("result", "held")
	worker.awaitLog("second step of late.")
	kit.Await(s, hangTime, "the end of all jobs", func() bool { return worker.begin("check that no job is left", "")() == nil })
	worker.wantLogged("first step of held.", 0)
	worker.wantLogged("second step of held.", 1)
	old.wantLogged("Run has returned", 0)
	old.wantLogged("cannot work on the queue", 1)
	return old, worker
}

// wantWork checks that a job runs in the process that has enqueued it.
func (s *site) wantWork(p *process, id string) {
	s.Helper()
	p.do("enqueue", id)
	p.do("result", id)
	p.wantLogged("second step of "+id+".", 1)
}

// wantRefusals checks the calls of a process whose keeper has another version. One of them enqueues a job with these arguments.
func (s *site) wantRefusals(p *process, text, args string) {
	s.Helper()
	calls := map[string]func() error{}
	for _, verb := range []string{"enqueue", "get", "cancel", "signal"} {
		calls[verb] = p.begin(verb, "refused")
	}
	p.do("enqueue without an id", args)
	for verb, wait := range calls {
		s.wantRefusal(verb+" in the "+p.name, wait(), text)
	}
}

func (s *site) wantRefusal(what string, err error, text string) {
	s.Helper()
	s.Logf("%s: %v", what, err)
	if got := fmt.Sprint(err); !strings.HasPrefix(got, "[timed out") || !strings.Contains(got, text) {
		s.Errorf("%s gives %v, want a timeout with %q", what, err, text)
	}
}
