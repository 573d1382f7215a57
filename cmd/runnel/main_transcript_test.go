package main

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/inspect"
)

var update = flag.Bool("update", false, "rewrite the output in the transcripts")

// testTime is the wall clock of all engines and commands.
var testTime = time.Date(2026, 3, 1, 3, 0, 0, 0, time.UTC)

func testClock() time.Time { return testTime }

// clockLags has a time.Duration for each test whose fixture's clock is behind testTime, while it writes records of the past.
var clockLags sync.Map

// mode is the state of a directory while commands run.
type mode string

const (
	closed mode = "closed"
	socket mode = "socket" // an engine has it open, with a socket
	beside mode = "beside" // an engine has it open, without one
)

// fixture is a data directory to run commands on.
type fixture struct {
	t        *testing.T
	tmp, dir string          // $TMP and $DIR in transcripts; dir is in tmp
	engine   *stream.Engine  // nil if the mode is closed
	broker   string          // $BROKER in command lines
	servers  cluster.Options // of commands with --servers
	masks    []func(string) string
}

// newFixture creates a directory, lets fill (which may be nil) write to it, and leaves it in the given mode.
func newFixture(t *testing.T, m mode, fill func(*testing.T, *stream.Engine)) *fixture {
	if m == socket && runtime.GOOS == "windows" {
		t.Skip("no inspect socket on Windows")
	}
	f := &fixture{t: t, tmp: t.TempDir()}
	f.dir = filepath.Join(f.tmp, "data")
	f.mask(`process \d+`, "process PID")
	// A queue reads the clock once in a turn, and adds the real time since then to the start of an attempt.
	f.mask(`(?m)^(\S+T03:00):\d\d\.\d{3}(Z +- +attempt )`, "${1}:00.000${2}")
	clock := func() time.Time {
		value, _ := clockLags.Load(t)
		lag, _ := value.(time.Duration)
		return testTime.Add(-lag)
	}
	e := kit.Must(stream.Open(f.dir, &stream.Options{WallClock: clock}))(t)
	t.Cleanup(func() { kit.Check(t, e.Close()) })
	if fill != nil {
		fill(t, e)
	}
	switch m {
	case closed:
		kit.Check(t, e.Close())
		return f
	case socket:
		kit.Check(t, inspect.Serve(e))
	}
	f.engine = e
	return f
}

// mask replaces output that varies from run to run.
func (f *fixture) mask(pattern, with string) {
	re := regexp.MustCompile(pattern)
	f.masks = append(f.masks, func(s string) string { return re.ReplaceAllString(s, with) })
}

var shellWord = regexp.MustCompile(`"(\\.|[^"\\])*"|\S+`)

// args splits a command line. Words in double quotes are Go strings.
func (f *fixture) args(line string) (args []string) {
	variables := strings.NewReplacer("$DIR", f.dir, "$TMP", f.tmp, "$BROKER", f.broker, "$URL", storeURL(f.tmp))
	for _, word := range shellWord.FindAllString(line, -1) {
		args = append(args, variables.Replace(unquote(word)))
	}
	return args
}

func unquote(s string) string {
	if text, err := strconv.Unquote(s); err == nil {
		return text
	}
	return s
}

func (f *fixture) execute(line, stdin string, stdout, stderr io.Writer) int {
	a := newApp(f.t.Context(), strings.NewReader(stdin), stdout, stderr)
	a.clock, a.out.rowDelay = testClock, time.Hour
	a.servers.options = f.servers
	return a.execute(f.args(line))
}

// run runs a command line, given without the word runnel.
func (f *fixture) run(line, stdin string) (stdout, stderr string, status int) {
	var out, errs strings.Builder
	status = f.execute(line, stdin, &out, &errs)
	return out.String(), errs.String(), status
}

// stderrMarker marks the lines of standard error in a transcript.
type stderrMarker struct{ w io.Writer }

func (m stderrMarker) Write(b []byte) (int, error) {
	for line := range bytes.Lines(b) {
		fmt.Fprintf(m.w, "! %s", line)
	}
	return len(b), nil
}

// transcript runs the commands in testdata/NAME.txt and compares their output. Write the first three kinds of line,
// and let -update add the others:
//
//	# a comment
//	< a line of input for the next command; or a Go string in double quotes, to which no newline is added
//	$ runnel topics $DIR
//	standard output
//	! standard error
//	[exit status 2]
func (f *fixture) transcript(name string) { f.t.Helper(); f.replay(name, *update) }

func (f *fixture) replay(name string, rewrite bool) {
	f.t.Helper()
	file := filepath.Join("testdata", name+".txt")
	want := strings.ReplaceAll(string(kit.Must(os.ReadFile(file))(f.t)), "\r\n", "\n")
	var got, stdin string
	for line := range strings.SplitSeq(want, "\n") {
		if input, ok := strings.CutPrefix(line, "< "); ok {
			stdin += inputOf(input)
			got += line + "\n"
		} else if command, ok := strings.CutPrefix(line, "$ runnel"); ok {
			got += line + "\n" + f.record(command, stdin) + "\n"
			stdin = ""
		} else if strings.HasPrefix(line, "# ") {
			got += line + "\n"
		}
	}
	got = strings.TrimSuffix(got, "\n")
	if rewrite {
		kit.Check(f.t, os.WriteFile(file, []byte(got), 0o644))
		return
	}
	gots, wants := strings.Split(got+"\n\n(end)", "\n\n"), strings.Split(want+"\n\n(end)", "\n\n")
	for i := range min(len(gots), len(wants)) {
		if gots[i] != wants[i] {
			f.t.Fatalf("%s differs; -update rewrites it\ngot:\n%s\nwant:\n%s", file, gots[i], wants[i])
		}
	}
}

// inputOf returns what a line of input in a transcript stands for.
func inputOf(line string) string {
	if unquote(line) == line {
		return line + "\n"
	}
	return unquote(line)
}

// record returns the output of a command as a transcript has it.
func (f *fixture) record(command, stdin string) string {
	var b strings.Builder
	if status := f.execute(command, stdin, &b, stderrMarker{&b}); status != 0 {
		fmt.Fprintf(&b, "[exit status %d]\n", status)
	}
	text := portable(b.String(), f.tmp, f.dir)
	for _, mask := range f.masks {
		text = mask(text)
	}
	return text
}

var pathInOutput = regexp.MustCompile(`\$(DIR|TMP)((/|\\+)[\w.-]+)*`)

// portable returns output as it reads on every system: with $TMP and $DIR, slashes after them, and Unix's messages.
func portable(text, tmp, dir string) string {
	for _, separator := range []string{`\`, `\\`, "/"} { // as given, quoted, and as the engine has it
		text = strings.ReplaceAll(text, strings.ReplaceAll(dir, `\`, separator), "$DIR")
		text = strings.ReplaceAll(text, strings.ReplaceAll(tmp, `\`, separator), "$TMP")
	}
	if !strings.Contains(tmp, `\`) {
		return text
	}
	text = pathInOutput.ReplaceAllStringFunc(text, strings.NewReplacer(`\\`, "/", `\`, "/").Replace)
	const missing = "no such file or directory"
	return strings.NewReplacer(
		"$TMP/data/", "$DIR/", "The system cannot find the file specified.", missing, "File not found.", missing,
	).Replace(text)
}

func TestPortableOutput(t *testing.T) {
	const output = `C:\t\data\a, "C:\\t\\b\\c", C:/t/data/LOCK, open C:\t/d: File not found.`
	const want = `$DIR/a, "$TMP/b/c", $DIR/LOCK, open $TMP/d: no such file or directory`
	kit.Eq(t, "output", portable(output, `C:\t`, `C:\t\data`), want)
}

// transcripts checks that NAME.txt holds both on a closed directory and through the socket, and NAME.beside.txt beside
// an engine without one. masks are pairs of arguments for fixture.mask.
func transcripts(t *testing.T, name string, fill func(*testing.T, *stream.Engine), masks ...string) {
	for _, m := range []mode{closed, socket, beside} {
		t.Run(string(m), func(t *testing.T) {
			f := newFixture(t, m, fill)
			for i := 0; i < len(masks); i += 2 {
				f.mask(masks[i], masks[i+1])
			}
			if m == beside {
				f.transcript(name + ".beside")
			} else {
				f.replay(name, *update && m == closed)
			}
		})
	}
}

// ownedTranscripts is transcripts for commands that need a closed directory or the socket.
func ownedTranscripts(t *testing.T, name string, fill func(*testing.T, *stream.Engine)) {
	for _, m := range []mode{closed, socket} {
		t.Run(string(m), func(t *testing.T) { newFixture(t, m, fill).replay(name, *update && m == closed) })
	}
}

// fillPartitions appends records of 100 bytes to each of a topic's first partitions.
func fillPartitions(t testing.TB, e *stream.Engine, topic string, partitions, each int) {
	ctx := t.Context()
	p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
	records, value := make([]stream.Record, 0, partitions*each), bytes.Repeat([]byte("v"), 100)
	for i := range partitions * each {
		records = append(records, stream.Record{Topic: topic, Partition: int32(i / each), Value: value})
	}
	kit.Must(p.ProduceAll(ctx, records, nil))(t)
	kit.Check(t, p.Close(ctx))
}

// fillOrders creates the topic orders, with ten records a minute apart in two partitions, and the empty topic prices.
func fillOrders(t *testing.T, e *stream.Engine) {
	ctx := t.Context()
	kit.Check(t, e.Admin().CreateTopic(ctx, "orders", stream.TopicConfig{Partitions: 2}))
	kit.Check(t, e.Admin().CreateTopic(ctx, "prices", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
	config := stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten}
	p := kit.Must(e.NewProducer(ctx, config))(t)
	for i := range 10 {
		kit.Must(p.ProduceSync(ctx, &stream.Record{
			Topic: "orders", Partition: int32(i % 2), Key: fmt.Append(nil, "k", i), Value: fmt.Append(nil, "order ", i),
			Timestamp: testTime.Add(time.Duration(i-10) * time.Minute),
		}))(t)
	}
	kit.Check(t, p.Close(ctx))
}
