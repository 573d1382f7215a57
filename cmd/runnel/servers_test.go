package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// atTestTime runs fn in virtual time, which begins at testTime, since a client goes by its own clock.
func atTestTime(t *testing.T, fn func(t *testing.T)) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(testTime))
		fn(t)
	})
}

// newServers returns a fixture whose $BROKER has what fill has written: a Runnel server, or a fake Kafka that it was moved to.
func newServers(t *testing.T, isKafka bool, fill func(*testing.T, *stream.Engine)) *fixture {
	f := newFixture(t, beside, fill)
	f.broker = "127.0.0.1:9001"
	if !isKafka {
		f.servers.Dial = wire.Dialer(f.engine)
		return f
	}
	var network kfake.VirtualNetwork
	k := kit.Must(kfake.NewCluster(kfake.Ports(9001), kfake.ListenFn(network.Listen)))(t)
	t.Cleanup(k.Close)
	f.servers.Dial = network.DialContext
	elected.Tuning{FS: vfs.NewMemory(), WallClock: testClock}.Apply(&f.servers)
	client := f.connect("runnel-move", true)
	kit.Must(cluster.Move(t.Context(), f.engine, client, cluster.MoveOptions{Switch: true, FullQueues: true}))(t)
	kit.Check(t, client.Close())
	return f
}

// connect returns a program's client of $BROKER.
func (f *fixture) connect(id string, hasFullQueues bool) stream.Client {
	o := f.servers
	o.ClientID = id
	o.FullQueues = hasFullQueues
	o.ShareGroups = !hasFullQueues
	c := kit.Must(cluster.Connect(f.t.Context(), []string{f.broker}, &o))(f.t)
	f.t.Cleanup(func() { kit.Check(f.t, c.Close()) })
	return c
}

func onEachServer(t *testing.T, fn func(t *testing.T, isKafka bool)) {
	for name, isKafka := range map[string]bool{"server": false, "kafka": true} {
		t.Run(name, func(t *testing.T) { atTestTime(t, func(t *testing.T) { fn(t, isKafka) }) })
	}
}

var takesServers = regexp.MustCompile(`^\$ runnel (queues|schedules|produce) .*\$DIR`)

// Each command of the transcripts says and does the same with --servers as with a directory, while no worker is up.
func TestServersActAsADirectory(t *testing.T) {
	kit.Slow(t)
	for name, fill := range map[string]func(*testing.T, *stream.Engine){
		"jobs": fillHooks, "queues.reset": fillHooks, "queues": fillQueue, "queues.all": fillTwoQueues, "workflows": fillWorkflow,
		"repairs": fillRepairs, "schedules": fillSchedules, "produce.jobs": fillEmptyQueue,
	} {
		t.Run(name, func(t *testing.T) {
			if name != "queues.reset" {
				kit.LongOnly(t, "runs each command three times")
			}
			onEachServer(t, func(t *testing.T, isKafka bool) { compareWithDirectory(t, name, isKafka, fill) })
		})
	}
}

func compareWithDirectory(t *testing.T, transcript string, isKafka bool, fill func(*testing.T, *stream.Engine)) {
	directory, servers := newFixture(t, closed, fill), newServers(t, isKafka, fill)
	for _, f := range []*fixture{directory, servers} {
		f.mask(`  keeper .*\n|,"keeper":\{[^}]*\}`, "")
		f.mask(`! .*forgets the timelines.*\n`, "") // only an engine can count them
		f.mask(`\.0\d\dZ|"now_ms":\d+`, "")         // the client's clock runs
		if isKafka && (transcript == "workflows" || transcript == "repairs") {
			f.mask(`\b[4-9]\b`, "N") // the move has closed the gap of a transaction's marker
		}
		if isKafka {
			f.mask(`(TOPIC .*\n)?.*(finished .* done|"job_id":"done").*\n`, "done\n") // a keeper has no copy of a job without a history
		}
	}
	stdin := ""
	for line := range strings.Lines(string(kit.Must(os.ReadFile("testdata/" + transcript + ".txt"))(t))) {
		line = strings.TrimRight(line, "\r\n")
		if input, ok := strings.CutPrefix(line, "< "); ok {
			stdin += inputOf(input)
		}
		if takesServers.MatchString(line) {
			command := strings.TrimPrefix(line, "$ runnel")
			got := servers.record(strings.Replace(command, "$DIR", "--servers $BROKER", 1), stdin)
			if want := directory.record(command, stdin); got != want {
				t.Errorf("%s\nwith --servers:\n%s\nwith the directory:\n%s", line, got, want)
			}
		}
		if strings.HasPrefix(line, "$ ") {
			stdin = ""
		}
	}
}

// The commands name the keeper and the workers, and reach the jobs that those hold.
func TestServersWithWorkers(t *testing.T) {
	kit.Slow(t)
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, fillHooks)
		keeper := map[bool]string{false: "the server", true: "none, since no instance has the queue open"}[isKafka]
		kit.Contains(t, f.record("queues describe --servers $BROKER hooks", ""), "keeper       "+keeper)

		config := stream.QueueConfig{Group: "hooks", Topics: []string{"calls"}, PerKey: 1}
		q := kit.Must(f.connect("shop-1", true).NewQueue(t.Context(), config))(t)
		cause := make(chan error, 1)
		defer streamtest.Go(t, func(ctx context.Context) error {
			return q.Run(ctx, func(ctx context.Context, _ *stream.Delivery) error {
				<-ctx.Done()
				cause <- context.Cause(ctx)
				return nil
			})
		})()
		time.Sleep(5 * time.Second) // Run has started another election

		keeper = map[bool]string{false: "the server", true: "shop-1 at "}[isKafka]
		host := kit.Must(os.Hostname())(t)
		kit.Contains(t, f.record("queues describe --servers $BROKER hooks", ""),
			"keeper       "+keeper, "worker       shop-1", fmt.Sprintf("-%d@%.36s,", os.Getpid(), host), "1 in work")
		kit.Contains(t, f.record("queues reset --servers $BROKER hooks --all-topics --to-latest --execute", ""), "queue hooks is open")
		kit.Contains(t, f.record("queues delete --servers $BROKER hooks", ""), "queue hooks is open")
		kit.Contains(t, f.record("queues cancel --servers $BROKER hooks --state in-work", ""), "1 job cancelled")
		kit.Eq(t, "the handler is told", errors.Is(<-cause, stream.ErrJobCancelled), true)
	})
}

// The kinds of each worker are shown as text, also those of the server's own program.
func TestServersNameTheKinds(t *testing.T) {
	kit.Slow(t)
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, nil)
		work := func(c stream.Client, kinds ...string) (stop func()) {
			q := kit.Must(job.Open(t.Context(), c, job.Config{Name: "mail"}))(t)
			for _, kind := range kinds {
				job.Kind[int]{Name: kind}.Handle(q, func(context.Context, *job.Job[int]) error { return nil })
			}
			return streamtest.Go(t, q.Run)
		}
		defer work(f.connect("old", true), "welcome")()
		defer work(f.connect("new", true), "welcome", "digest\x1b[2J")()
		if !isKafka {
			defer work(f.engine, "sweep")()
		}
		time.Sleep(5 * time.Second)
		text := f.record("queues describe --servers $BROKER mail", "")
		for _, want := range []string{`worker +old.*, kinds welcome\n`, `worker +new.*, kinds \$'digest\\x1b\[2J',welcome\n`} {
			if !regexp.MustCompile(want).MatchString(text) {
				t.Errorf("%s is missing from:\n%s", want, text)
			}
		}
		kit.Eq(t, "the server's own", strings.Contains(text, "own kinds    sweep"), !isKafka)
		kit.Contains(t, f.record("queues --servers $BROKER --json", ""), `"kinds":["welcome"]`)
	})
}

// A queue whose state is lost hides no other, and can be deleted.
func TestServersWithALostQueue(t *testing.T) {
	kit.Slow(t)
	atTestTime(t, func(t *testing.T) {
		f := newServers(t, true, fillTwoQueues)
		kit.Check(t, f.connect("admin", false).Admin().DeleteTopic(t.Context(), "_runnel.first.state"))
		kit.Contains(t, f.record("queues --servers $BROKER", ""), "second  1", "! error: queue first:", "the topic has been deleted")
		kit.Contains(t, f.record("queues jobs --servers $BROKER", ""), "second has failed", "! error: queue first:")
		kit.Contains(t, f.record("queues delete --servers $BROKER first", ""), "queue first deleted")
		_, _, status := f.run("queues --servers $BROKER", "")
		kit.Eq(t, "status afterwards", status, 0)
	})
}

// A share group shows its backlog and can be reset and deleted. The other commands say what it lacks. Mistakes are named.
func TestServersWithAShareGroup(t *testing.T) {
	kit.Slow(t)
	atTestTime(t, func(t *testing.T) {
		f := newServers(t, true, fillTwoQueues)
		c := f.connect("old", false)
		q := kit.Must(c.NewQueue(t.Context(), stream.QueueConfig{Group: "plain", Topics: []string{"a"}}))(t)
		kit.Check(t, q.Accept(t.Context(), kit.Must(q.Receive(t.Context(), 1))(t)...))
		kit.Check(t, c.Close())
		f.mask(`the oldest for \S+;`, "the oldest for AGE;")
		f.transcript("servers")
	})
}
