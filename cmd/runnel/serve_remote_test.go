package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/remote"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Patterns of what serve prints.
const (
	listening  = `listening on (\S+)\n`
	standingBy = `standing by`
	monitoring = `metrics are at (\S+)\n`
)

// hang is how long another process, or a command with real sockets, may take to bring something about.
const hang = 2 * time.Minute

// running is a command or a process in the background, with all its output.
type running struct {
	t      *testing.T
	signal func()
	ended  atomic.Bool
	status int // valid once it has ended
	kit.Log
}

// start calls run in the background, and signal at the end of the test.
func (r *running) start(run func() (status int)) {
	go func() {
		r.status = run()
		r.ended.Store(true)
	}()
	r.t.Cleanup(func() {
		if r.t.Failed() {
			r.t.Logf("the output:\n%s", r)
		}
		r.interrupt()
	})
}

// await waits until the output matches a pattern, and returns the pattern's last group.
func (r *running) await(pattern string) string {
	r.t.Helper()
	re := regexp.MustCompile(pattern)
	kit.Await(r.t, hang, "output that matches "+pattern, func() bool { return r.ended.Load() || re.MatchString(r.String()) })
	match := re.FindStringSubmatch(r.String())
	if match == nil {
		r.t.Fatalf("the output does not match %s", pattern)
	}
	return match[len(match)-1]
}

func (r *running) wait() (status int) {
	r.t.Helper()
	kit.Await(r.t, hang, "the end of the command", r.ended.Load)
	return r.status
}

func (r *running) interrupt() (status int) {
	r.t.Helper()
	r.signal()
	return r.wait()
}

// get checks the answer of --monitor to a request, and returns its body.
func (r *running) get(path string, status int) string {
	r.t.Helper()
	response := kit.Must(http.Get(r.await(monitoring) + path))(r.t)
	defer response.Body.Close()
	kit.Eq(r.t, "status of "+path, response.StatusCode, status)
	return string(kit.Must(io.ReadAll(response.Body))(r.t))
}

// serveRemote starts the command serve with the copy at $URL, as on a terminal.
func (f *fixture) serveRemote(arguments string) *running {
	return f.startCommand("serve --listen 127.0.0.1:0 --monitor 127.0.0.1:0 --remote $URL --remote-interval 10ms " + arguments)
}

// startCommand runs a command line in the background, with the real clock.
func (f *fixture) startCommand(line string) *running {
	ctx, cancel := context.WithCancel(f.t.Context())
	r := &running{t: f.t, signal: cancel}
	a := newApp(ctx, nil, r, r)
	a.out.progress = progressLine{w: r, width: 80}
	args := f.args(line)
	r.start(func() int { return a.execute(args) })
	return r
}

// unusedAddress has a port below those that the system hands out, so that no other test gets it while it is closed.
func unusedAddress(t *testing.T) (address string) {
	kit.Await(t, hang, "a free port", func() bool {
		address = fmt.Sprint("127.0.0.1:", 10_000+rand.IntN(10_000))
		ln, err := net.Listen("tcp", address)
		return err == nil && ln.Close() == nil
	})
	return address
}

// A standby shows its download, is alive but takes no clients, and serves once the writer has ended.
func TestServeStandsBy(t *testing.T) {
	kit.Slow(t)
	f := newRemoteFixture(t)
	writer := f.serveRemote("$DIR --remote-lease 1h --remote-sync --remote-rank 3")
	writer.await(listening)
	f.expect("remote list $URL", 0, "last seen", "rank 3, lease 1h0m0s, sync true")

	address := unusedAddress(t)
	standby := f.serveRemote("$TMP/standby --remote-lease 3s --listen " + address)
	standby.await(`\rrestoring: `)
	standby.await(standingBy)
	standby.get("/livez", http.StatusOK)
	standby.get("/readyz", http.StatusServiceUnavailable)
	kit.Contains(t, standby.get("/metrics", http.StatusOK), "\nrunnel_standby_failing 0\n")
	kit.Check(t, kit.Must(net.Listen("tcp", address))(t).Close()) // its port is closed

	// A sign of the writer's life does not end the wait.
	client := kit.Must(cluster.Connect(t.Context(), []string{writer.await(listening)}, nil))(t)
	streamtest.Produce(t, client, "news", "alive")
	kit.Check(t, client.Close())
	kit.Await(t, hang, "the standby's copy", func() bool {
		_, err := os.Stat(filepath.Join(f.tmp, "standby", datadir.Topics, "news-0"))
		return err == nil
	})

	kit.Eq(t, "the writer's exit status", writer.interrupt(), 0)
	kit.Eq(t, "address", standby.await(listening), address)
	standby.get("/readyz", http.StatusOK)
	kit.Eq(t, "has metrics", strings.Contains(standby.get("/metrics", http.StatusOK), "\nrunnel_remote_failing 0\n"), true)
	f.expect("consume $TMP/standby orders", 0, "tea\ncake\n")
}

// Commands refuse a standby's directory, and call it no damage while that runs. A signal ends the wait with success.
func TestCommandsOnAStandby(t *testing.T) {
	kit.Slow(t)
	f := newRemoteFixture(t)
	f.expect("backup $DIR $TMP/backup", 0)
	f.serveRemote("$DIR --remote-lease 1h").await(listening)
	standby := f.serveRemote("$TMP/standby")
	standby.await(standingBy)

	commands := []string{
		"topics $TMP/standby", "topics create $TMP/standby t", "verify $TMP/standby", "backup $TMP/standby $TMP/never",
		"remote status $TMP/standby",
	}
	for _, command := range commands {
		f.expect(command, exitError, "is a standby")
	}
	f.expect("repair $TMP/standby --apply", exitError, "stop the program")
	f.expect("restore $URL $TMP/standby", exitError, "lock")

	kit.Eq(t, "exit status", standby.interrupt(), 0)
	for _, command := range append(commands, "repair $TMP/standby --apply", "serve $TMP/standby --listen 127.0.0.1:0") {
		f.expect(command, exitDamage, "If it was a standby's")
	}
	f.expect("restore $TMP/backup $TMP/standby", 0)
	f.expect("verify $TMP/standby", 0, "2 records")
}

// A higher rank ends the writer with success, and gets what a command has written while no program ran. An instance
// with a mistake in its flags does not take over.
func TestServeHandsOver(t *testing.T) {
	kit.Slow(t)
	f := newRemoteFixture(t)
	f.run("produce $DIR orders", "jam\n")
	old := f.serveRemote("$DIR")
	for _, mistake := range []string{"--advertise nowhere", "--web-allow-changes", "--listen " + old.await(listening)} {
		mistaken := f.serveRemote("$TMP/next --remote-rank 1 " + mistake)
		kit.Eq(t, mistake, mistaken.wait(), exitError)
		f.expect("remote list $URL", 0, "last seen", "rank 0")
	}

	f.serveRemote("$TMP/next --remote-rank 1").await(listening)
	old.await("handed over to another instance")
	kit.Eq(t, "exit status", old.wait(), 0)
	f.expect("consume $TMP/next orders", 0, "tea\ncake\njam\n")
}

// With --remote-stay the old server stands by after a handover, and serves on its ports again when the new one has ended.
func TestServeStays(t *testing.T) {
	kit.Slow(t)
	f := newRemoteFixture(t)
	address := unusedAddress(t)
	old := f.serveRemote("$DIR --remote-name shop --remote-stay --remote-lease 3s --web 127.0.0.1:0 --listen " + address)
	const withPage = `listening on (\S+); the page`
	old.await(withPage)
	other := f.serveRemote("$TMP/other --remote-name billing --remote-rank 1")
	other.await(`belongs to the service "shop", and --remote-name is "billing"`)
	kit.Eq(t, "exit status of another service", other.wait(), exitError)

	next := f.serveRemote("$TMP/next --remote-name shop --remote-auto-rank")
	next.await(listening)
	old.await(standingBy)
	old.get("/readyz", http.StatusServiceUnavailable)
	f.run("produce $TMP/next orders", "jam\n")
	kit.Eq(t, "exit status", next.interrupt(), 0)
	kit.Eq(t, "address", old.await(`(?s)standing by.*`+withPage), address)
	old.get("/readyz", http.StatusOK)
	f.expect("consume $DIR orders", 0, "tea\ncake\njam\n")
}

// A rewind to a listed point fences the server, which then goes on from that point.
func TestRewind(t *testing.T) {
	kit.Slow(t)
	f := newRemoteFixture(t)
	f.expect("remote rewind $URL", exitError, "at")
	f.expect("remote rewind $URL --at 2199-01-01", exitError, "in the future")
	f.expect("remote rewind $URL --at 2001-01-01", exitError, "its history begins at")
	f.expect("remote rewind $URL --at 2001-01-01 --work-dir $TMP/missing", exitError, "set --work-dir to a writable directory")
	server := f.serveRemote("$DIR --remote-stay --remote-sync --remote-lease 1s")
	server.await(listening)
	f.expect("topics delete $DIR orders", 0)
	at := regexp.MustCompile(`(\S+Z) +the topic "orders" is deleted`).FindStringSubmatch(f.expect("remote points $URL", 0, "rank 7 opens"))[1]
	f.expect("remote points $URL --json", 0, `{"at":"`+at+`","event":"the topic`)

	work := t.TempDir()
	rewind := f.startCommand("remote rewind $URL --work-dir " + work + " --at " + at)
	rewind.await("to undo that, rewind to")
	kit.Eq(t, "exit status", rewind.wait(), 0)
	server.await(`(?s)listening on.*` + listening)
	f.expect("consume $DIR orders", 0, "tea\ncake\n")
	kit.Eq(t, "what is left in the work directory", len(kit.Must(os.ReadDir(work))(t)), 0)
}

// fenceWriter takes the copy at $URL from its writer without asking, and adds an order.
func (f *fixture) fenceWriter() {
	t := f.t
	o := stream.Options{Remote: &stream.Remote{Store: remote.Dir(storeDir(f.tmp))}}
	hidden.Of(&o).IsWriterKilled = true
	successor := kit.Must(stream.OpenContext(t.Context(), filepath.Join(f.tmp, "next"), &o))(t)
	streamtest.Produce(t, successor, "orders", "jam")
	kit.Check(t, successor.Close())
}

// A server that cannot send its last changes at a signal does not report success.
func TestServeFailsToRelease(t *testing.T) {
	f := newRemoteFixture(t)
	old := f.serveRemote("$DIR --remote-lease 24h --remote-interval 1h")
	old.await(listening)
	// After its first upload it sends nothing, so it learns of the successor only when it closes.
	kit.Await(t, hang, "the first upload", func() bool {
		history := kit.Must(replica.List(t.Context(), remote.Dir(storeDir(f.tmp))))(t)
		return history.Increment > history.Term
	})
	f.fenceWriter()
	kit.Eq(t, "exit status", old.interrupt(), exitError)
}

// A fenced server fails. Its next start moves its data aside, where commands ignore it unless it is named.
func TestServeIsFenced(t *testing.T) {
	kit.Slow(t)
	f := newRemoteFixture(t)
	old := f.serveRemote("$DIR --remote-lease 1s")
	old.await(listening)
	f.fenceWriter()
	old.await("error: another instance has taken over")
	kit.Eq(t, "exit status", old.wait(), exitError)

	again := f.serveRemote("$DIR")
	again.await(listening)
	kit.Eq(t, "exit status", again.interrupt(), 0)
	links := filepath.Join(f.dir, datadir.RemotePins) // as a kill during an upload leaves them
	kit.Check(t, os.MkdirAll(links, 0o700))
	kit.Check(t, os.WriteFile(filepath.Join(links, "1"), []byte("a segment"), 0o600))

	f.expect("verify $DIR", 0, "3 records")
	f.expect("repair $DIR --apply", 0, "no damage")
	f.expect("dump $DIR --topic orders", 0)
	f.expect("backup $DIR $TMP/backup", 0)
	for _, name := range []string{datadir.Superseded, datadir.RemotePins} {
		if _, err := os.Stat(filepath.Join(f.tmp, "backup", name)); err == nil {
			t.Errorf("the backup has %s", name)
		}
	}
	f.expect("topics create $DIR more", 0)
	f.expect("verify $DIR/superseded", 0)
	kit.Eq(t, "superseded records", f.expect("consume $DIR/superseded orders", 0), "tea\ncake\n")
}
