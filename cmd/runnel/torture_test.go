package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// asServiceArgument makes the test binary act as a service for torture.
const asServiceArgument = "as-service"

// actAsService copies "in" to "out" and to a file in its scratch directory, and then exits the process. args are a mode, and for some
// modes an address.
func actAsService(args []string) {
	mode, broker := args[0], os.Getenv(brokerVariable)
	switch mode {
	case "fails":
		fmt.Println("no \x1b[2Jsettings")
		os.Exit(3)
	case "forks":
		command := []string{os.Args[0], asServiceArgument, "calls", args[1]}
		if _, err := exec.LookPath("timeout"); err == nil && runtime.GOOS == "linux" {
			command = append([]string{"timeout", "600"}, command...) // it makes a process group of its own
		}
		_ = exec.Command(command[0], command[1:]...).Run()
		os.Exit(1)
	case "calls": // it holds a connection for as long as it lives
		conn, _ := net.Dial("tcp", args[1])
		_, _ = io.Copy(io.Discard, conn)
		os.Exit(1)
	case "wrapped": // it dies at a signal, as a shell does
		child := exec.Command(os.Args[0], asServiceArgument, args[1])
		child.Stdout = os.Stdout
		_ = child.Run()
		os.Exit(1)
	case "leaves-poll", "finishes-poll", "hangs":
		actAtSignal(mode, broker)
	case "placeholder":
		broker = strings.TrimPrefix(args[1], "broker=")
	}

	ctx := context.Background()
	c, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"), kgo.DisableAutoCommit())
	for err == nil {
		records := c.PollRecords(ctx, 1).Records()
		if mode == "commits-first" {
			_ = c.CommitRecords(ctx, records...)
		}
		for _, r := range records {
			rows, _ := os.OpenFile(filepath.Join(os.Getenv(scratchVariable), "rows"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
			fmt.Fprintf(rows, "%s\n", r.Value)
			if err = c.ProduceSync(ctx, &kgo.Record{Topic: "out", Key: r.Key, Value: r.Value}).FirstErr(); err == nil {
				err = c.CommitRecords(ctx, r)
			}
		}
	}
	os.Exit(1)
}

// actAtSignal is a service that commits each whole poll. Its mode says what it does with the rest of one after SIGTERM.
func actAtSignal(mode, broker string) {
	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	ctx := context.Background()
	c, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"), kgo.DisableAutoCommit())
	for err == nil && stopping.Err() == nil {
		records := c.PollFetches(stopping).Records()
		for _, r := range records {
			if err == nil && (stopping.Err() == nil || mode == "finishes-poll") {
				err = c.ProduceSync(ctx, &kgo.Record{Topic: "out", Value: r.Value}).FirstErr()
			}
		}
		if err == nil {
			err = c.CommitRecords(ctx, records...)
		}
	}
	if mode == "hangs" {
		select {} // until it is killed
	}
	os.Exit(0)
}

// tortureFixture runs torture with a temporary directory of its own, which has to be empty afterwards.
type tortureFixture struct {
	*testing.T
	ctx   context.Context
	input string // the path of a file with two records
}

func newTortureFixture(t *testing.T) tortureFixture {
	f := tortureFixture{t, t.Context(), filepath.Join(t.TempDir(), "in put.txt")}
	kit.Check(t, os.WriteFile(f.input, []byte("\ufeffk:tea\r\nl:milk\r\n"), 0o600))
	scratch := t.TempDir()
	t.Setenv("TMPDIR", scratch)
	t.Setenv("TMP", scratch)
	t.Cleanup(func() { kit.Eq(t, "entries that are left", len(kit.Must(os.ReadDir(scratch))(t)), 0) })
	return f
}

// run runs torture with these flags, on a service with these arguments.
func (f tortureFixture) run(service string, flags ...string) (stdout, stderr string, status int) {
	args := append([]string{"torture", "--input", "in=" + f.input, "--key-separator", ":", "--parallel", "4"}, flags...)
	args = append(append(args, "--", os.Args[0], asServiceArgument), strings.Fields(service)...)
	var out, errs bytes.Buffer
	status = newApp(f.ctx, nil, &out, &errs).execute(args)
	return out.String(), errs.String(), status
}

// quick keeps the clean runs short. The services here commit last, or write at once.
var quick = []string{"--output", "out", "--quiet-time", "500ms"}

func TestTortureFindsALoss(t *testing.T) {
	kit.Slow(t)
	f := newTortureFixture(t)
	stdout, _, status := f.run("commits-first", "--output", "out", "--json", "--only", "crash-before:Produce:out:2")
	kit.Eq(t, "exit status", status, 1)
	var result tortureResult
	kit.Check(t, json.Unmarshal([]byte(stdout), &result))
	kit.Eq(t, "finding", fmt.Sprintln(result.Passed, result.Finding.Problem, result.Finding.Records[0].Key, result.Finding.Records[0].Value),
		"false lost l milk\n")
	kit.Contains(t, result.Finding.Cause, "committed offset 2 of in-0 before the service produced this record")
	kit.Contains(t, result.Finding.Replay, "runnel torture --input 'in="+f.input+"'", "--json --only crash-before:Produce:out:2 -- ")
}

func TestTorturePassesAndCountsRepeats(t *testing.T) {
	kit.Slow(t)
	f := newTortureFixture(t)
	stdout, stderr, status := f.run("placeholder broker={broker}", append(quick, "--max-runs", "2")...)
	kit.Eq(t, "exit status after "+stdout+stderr, status, 0)
	kit.Contains(t, stdout, "has passed 2 runs", " faults; raise --max-runs", `the Produce request with record 1 to 2 for "out"`)
	kit.Contains(t, stderr, "two runs without a fault", "faults to try: 2")
	kit.Contains(t, stdout, "not tried: a second instance; see --second-instance", "raise --partitions", "use --first-start")

	stdout, _, status = f.run("correct", append(quick, "--max-runs", "2", "--exactly-once")...)
	kit.Eq(t, "exit status", status, 1)
	kit.Contains(t, stdout, "the service repeats a record", `record: "tea" with the key "k" in "out"`, "--only crash-after:Produce:out:1 -- ")
}

func TestTortureDeploys(t *testing.T) {
	kit.Slow(t)
	f := newTortureFixture(t)
	flags := append(quick, "--only", "deploy:Produce:out:1", "--exactly-once")
	stdout, stderr, status := f.run("wrapped finishes-poll", flags...)
	if !hasStopSignal {
		kit.Contains(t, stderr, "a deploy needs SIGTERM")
		return
	}
	kit.Eq(t, "exit status after "+stdout+stderr, status, 0)

	stdout, _, _ = f.run("leaves-poll", flags...)
	kit.Contains(t, stdout, `record: "milk"`, "After it was told to stop, the service committed offset 2 of in-0")
	stdout, _, _ = f.run("hangs", append(flags, "--grace-time", "1s")...)
	kit.Contains(t, stdout, "is killed, 1s after it was told to stop", "raise --grace-time")
}

// CI gets the coverage as JSON, and a JUnit file however the command ends.
func TestTortureForCI(t *testing.T) {
	kit.Slow(t)
	f := newTortureFixture(t)
	path := filepath.Join(filepath.Dir(f.input), "junit.xml")
	junit := func() string { return string(kit.Must(os.ReadFile(path))(t)) }
	flags := append(quick, "--junit", path, "--json", "--only", "crash-after:Produce:out:1")
	stdout, _, _ := f.run("correct", flags...)
	kit.Contains(t, stdout, `"tried":[{"fault":"crash-after","runs":1}],"runs_with_repeats":1,"not_covered":[{"name":"other-faults"`)
	kit.Contains(t, junit(), `tests="1" failures="0" errors="0"`, `name="crash-after:Produce:out:1"`)

	_, _, status := f.run("correct", append(flags, "--exactly-once")...)
	kit.Eq(t, "exit status", status, 1)
	kit.Contains(t, junit(), `<failure message="the service repeats a record">`, "replay: runnel torture")

	f.run("correct", append(flags, "--input", "more=missing.txt")...)
	kit.Contains(t, junit(), `tests="1" failures="0" errors="1"`, "missing.txt")

	for path, want := range map[string]string{
		filepath.Dir(f.input) + "/./" + filepath.Base(f.input): "would replace a file of --input",
		filepath.Join(path, "x"):                               "create the JUnit file",
	} {
		_, stderr, status := f.run("correct", "--output", "out", "--junit", path)
		kit.Eq(t, "exit status", status, 2)
		kit.Contains(t, stderr, want)
	}
}

// The scratch directory outlives a crash, and the check gets it and the output.
func TestTortureWithACheck(t *testing.T) {
	kit.Slow(t)
	if runtime.GOOS == "windows" {
		t.Skip("the check is for a POSIX shell")
	}
	f := newTortureFixture(t)
	flags := append(quick, "--only", "crash-before:Produce:out:2", "--check")
	_, stderr, status := f.run("correct", append(flags, `grep -q '"value":"milk"' && grep -q tea {dir}/rows`)...)
	kit.Eq(t, "exit status after "+stderr, status, 0)

	stdout, _, _ := f.run("correct", append(flags, "true")...)
	kit.Contains(t, stdout, "has passed", "The check also passes in an empty scratch directory")

	stdout, _, status = f.run("correct", append(flags, `sort "$RUNNEL_TORTURE_DIR/rows" | uniq -d | grep . && exit 4; exit 0`)...)
	kit.Eq(t, "exit status", status, 1)
	kit.Contains(t, stdout, "check: milk (exit status 4)")
}

func TestTortureWithASecondInstance(t *testing.T) {
	kit.LongOnly(t, "waits for heartbeats")
	const others = "crash-before,crash-after,stall,deploy,lost-response,retriable-refusal,final-refusal,eviction"
	stdout, stderr, status := newTortureFixture(t).run("correct", append(quick, "--second-instance", "--without", others)...)
	kit.Eq(t, "exit status after "+stderr, status, 0)
	kit.Contains(t, stdout, "the service has passed 8 runs, each with a fault\ntried: 4 rebalance, 4 zombie\n")
}

// Ctrl-C ends the children of the service too, and removes the scratch directories.
func TestTortureLeavesNothingBehind(t *testing.T) {
	f := newTortureFixture(t)
	ln := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer ln.Close()
	ctx, interrupt := context.WithCancel(t.Context())
	f.ctx = ctx
	child := make(chan net.Conn, 1)
	go func() {
		defer interrupt()
		conn, _ := ln.Accept()
		child <- conn
	}()
	_, stderr, status := f.run("forks "+ln.Addr().String(), "--output", "out", "--parallel", "1")
	kit.Eq(t, "exit status", status, 2)
	kit.Contains(t, stderr, "error: interrupted")

	conn := <-child
	defer conn.Close()
	kit.Returns(t, time.Minute, "the death of the child", func() { _, _ = io.Copy(io.Discard, conn) })
}

func TestTortureErrors(t *testing.T) {
	kit.Slow(t)
	f := newTortureFixture(t)
	for want, flags := range map[string][]string{
		"exits again and again: exit status 3\nIts last output:\nno \\x1b[2Jsettings": {"--output", "out"},

		"--output or --check is needed":  {},
		"want a topic and a file":        {"--input", "orders.txt"},
		"--input more=missing.txt: open": {"--input", "more=missing.txt"},
		"the file has no records":        {"--input", "more=" + os.DevNull},
		`there is no fault named "nap"`:  {"--output", "out", "--without", "nap"},
		`"stall:3" is not a fault`:       {"--only", "stall:3"},
		"are for --format lines":         {"--format", "csv"},
		"--check replaces the":           {"--check", "true", "--exactly-once"},
		"--partitions is above 1000":     {"--output", "out", "--partitions", "1000000"},
		"after --":                       {"python3", "-u"},
	} {
		stdout, stderr, status := f.run("fails", flags...)
		kit.Eq(t, "exit status and output", fmt.Sprint(status, stdout), "2")
		kit.Contains(t, stderr, want)
	}

	var stderr bytes.Buffer
	newApp(t.Context(), nil, io.Discard, &stderr).execute([]string{"torture", "--input", "a=b", "--", "no-such-service", "--json"})
	kit.Contains(t, stderr.String(), `error: cannot start the service: exec: "no-such-service"`)
}
