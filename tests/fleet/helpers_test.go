//go:build linux

package fleet

import (
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	isWanted     = flag.Bool("fleet", false, "run the tests with real processes; those on Kafka need Java and Maven")
	keepsLog     = flag.Bool("fleet.log", false, "keep the output of the processes even if the test passes")
	kafkaVersion = flag.String("kafka.version", "", "the version of Kafka")
)

const (
	fleetSize = 3
	brokers   = 3
	hangTime  = 5 * time.Minute
)

// fleet is the instances of a job service, with their Runnel or their Kafka.
type fleet struct {
	*testing.T
	random *rand.Rand
	dir    string
	log    *log.Logger

	kafka    *realkafka.Cluster // nil on a Runnel
	server   *process           // nil on Kafka
	listener *os.File           // it outlives each server, so that nothing else takes the port

	template             program // of the instances
	instances            [fleetSize]*process
	launched             int
	loadBegan, loadEnded time.Time

	keeper atomic.Pointer[process] // the last one
	terms  atomic.Int64
	mu     struct {
		sync.Mutex
		events []event
		counts map[eventKind]int
	}
}

// onBoth gives test a fleet without instances, on a Runnel and on Kafka.
func onBoth(t *testing.T, test func(f *fleet)) {
	if !*isWanted {
		t.Skip("it needs -fleet")
	}
	t.Run("runnel", func(t *testing.T) {
		f := newFleet(t)
		listener := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
		defer listener.Close()
		f.listener = kit.Must(listener.(*net.TCPListener).File())(t)
		defer f.listener.Close()
		f.template = program{Addresses: []string{listener.Addr().String()}, Replicas: 1}
		f.startServer()
		test(f)
		f.server.stop()
	})
	t.Run("kafka", func(t *testing.T) { onKafka(t, brokers, nil, test) })
}

// onKafka gives test a fleet without instances, on brokers with these settings.
func onKafka(t *testing.T, brokers int, settings []string, test func(f *fleet)) {
	if !*isWanted {
		t.Skip("it needs -fleet")
	}
	f := newFleet(t)
	f.kafka = kit.Must(realkafka.Start(t.Context(), realkafka.Options{Version: *kafkaVersion, Brokers: brokers, Settings: settings}))(t)
	t.Cleanup(func() { kit.Check(t, f.kafka.Close()) })
	f.template = program{Addresses: f.kafka.Addrs, Replicas: brokers}
	test(f)
}

func newFleet(t *testing.T) *fleet {
	file := kit.Must(os.CreateTemp("", "runnel-fleet-*.log"))(t)
	t.Cleanup(func() {
		kit.Check(t, file.Close())
		if t.Failed() || *keepsLog {
			t.Logf("the output of the processes is %s", file.Name())
		} else {
			kit.Check(t, os.Remove(file.Name()))
		}
	})
	f := &fleet{T: t, random: kit.Rand(t), dir: t.TempDir(), log: log.New(file, "", log.Lmicroseconds)}
	f.mu.counts = map[eventKind]int{}
	return f
}

func (f *fleet) record(e event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.events = append(f.mu.events, e)
	f.mu.counts[e.Kind]++
}

func (f *fleet) count(kind eventKind) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.counts[kind]
}

func (f *fleet) noteKeeper(p *process) {
	f.keeper.Store(p)
	f.terms.Add(1)
}

// awaitWork waits until all instances are ready, and then for a few hundred jobs.
func (f *fleet) awaitWork() {
	for _, p := range f.instances {
		p.awaitReady()
	}
	goal := f.count(accepted) + 100 + f.random.IntN(400)
	kit.Await(f, hangTime, "further work", func() bool { return f.count(accepted) >= goal })
}

func (f *fleet) startServer() {
	f.server = f.start(program{Name: "server", IsServer: true, Dir: filepath.Join(f.dir, "server")}, f.listener)
	f.server.awaitReady()
	f.noteKeeper(f.server)
}

// startInstance gives each instance an empty disk.
func (f *fleet) startInstance() *process {
	f.launched++
	p := f.template
	p.Name = fmt.Sprint("i", f.launched)
	p.Dir = filepath.Join(f.dir, p.Name)
	p.Seed = f.random.Uint64()
	kit.Check(f, os.Mkdir(p.Dir, 0o700))
	return f.start(p)
}

// begin starts all instances at once, so they race to create the queue.
func (f *fleet) begin() {
	client := kit.Must(f.template.connect(f.Context()))(f)
	defer client.Close()
	f.createTopics(client)
	f.startInstances()
}

func (f *fleet) createTopics(client stream.Client) {
	streamtest.CreateTopic(f, client, jobTopic, brokers)
	streamtest.CreateTopic(f, client, outTopic, brokers)
}

func (f *fleet) startInstances() {
	for i := range f.instances {
		f.instances[i] = f.startInstance()
	}
	f.awaitWork()
	f.loadBegan = time.Now()
}

// replace kills an instance with its disk, and starts another.
func (f *fleet) replace(victim *process) {
	victim.kill()
	kit.Check(f, os.RemoveAll(victim.Dir))
	f.instances[slices.Index(f.instances[:], victim)] = f.startInstance()
}

// deploy starts a new instance, and stops an old one when that is ready.
func (f *fleet) deploy(old *process) {
	successor := f.startInstance()
	f.instances[slices.Index(f.instances[:], old)] = successor
	successor.awaitReady()
	old.stop()
}

// drain ends the load, waits until the queue is empty, and stops the instances.
func (f *fleet) drain() *history {
	f.loadEnded = time.Now()
	for _, p := range f.instances {
		p.signal(syscall.SIGUSR1)
		kit.Await(f, hangTime, "the end of the load", p.hasNoLoad.Load)
	}
	client := kit.Must(f.template.connect(f.Context()))(f)
	defer client.Close()
	kit.Await(f, hangTime, "the end of the last job", func() bool {
		for range stream.JobsOf(client, queueName).List(f.Context(), stream.JobFilter{}) {
			return false
		}
		return true
	})
	for _, p := range f.instances {
		p.stop()
	}
	outputs := streamtest.ReadAll(f, client, outTopic)
	f.mu.Lock()
	defer f.mu.Unlock()
	return newHistory(f.mu.events, outputs)
}

// check reports the figures of a history, and its first violations.
func (f *fleet) check(h *history) {
	f.Logf("%d jobs from %d calls of Enqueue; %d attempts, of which %d failed on purpose and %d were interrupted",
		len(h.jobs), f.count(enqueued), len(h.attempts), f.count(failed), f.count(interrupted))
	f.Logf("%d records of Finish, and %d refusals; %d instances, %d keepers", len(h.outputs), f.count(refused), f.launched, f.terms.Load())
	longest, end := h.longestPause(f.loadBegan, f.loadEnded)
	f.Logf("the longest pause between two starts: %v, until %s", longest.Round(time.Millisecond), end.Format(time.StampMilli))
	violations := h.violations()
	for i, v := range violations[:min(len(violations), 20)] {
		f.Errorf("%d of %d: %s", i+1, len(violations), v)
	}
}
