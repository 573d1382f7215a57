package streams

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var isWanted = flag.Bool("streams", false, "compare with Kafka Streams, which needs a JDK and Maven")

// A trial is a kind of window with its input. All times are in ms. Sessions have a gap, and no size or step.
type trial struct {
	size, step, gap, grace int64
	records                []record
}

type record struct {
	Key string
	At  int64
}

// An outcome is what a system has made of a trial. It names records by their numbers.
type outcome struct {
	late   []int
	closed []window // by closer, key and start
}

type window struct {
	Closer     int // the record whose time has closed it
	Key        string
	Start, End int64
	Records    string // in order, with commas
}

func (o *outcome) sort() {
	slices.SortFunc(o.closed, func(a, b window) int {
		return cmp.Or(cmp.Compare(a.Closer, b.Closer), cmp.Compare(a.Key, b.Key), cmp.Compare(a.Start, b.Start))
	})
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// onRunnel runs a trial in a processor.
func onRunnel(t *testing.T, tr trial) (o outcome) {
	input := state.Input[record]{Topic: "records", Time: func(r record) time.Time { return time.UnixMilli(r.At) }}
	closed := state.Output[window]{Topic: "closed"}
	handled := state.Table[int]{Name: "handled"}
	windows := state.Window[[]int]{Name: "w", Size: millis(tr.size), Step: millis(tr.step), Gap: millis(tr.gap)}
	windows.Grace = cmp.Or(millis(tr.grace), -1) // as in Kafka Streams, 0 is none
	if tr.gap > 0 {
		windows.Merge = func(earlier, later []int) []int { return append(earlier, later...) }
	}

	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, closed.Topic, 1)
		p := kit.Must(state.New(eng, state.Config{Name: "p", Idle: -1, Logger: slog.New(slog.DiscardHandler)}))(t)
		input.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[record]) error {
			number := int(r.Offset)
			handled.Put(tx, "count", number+1)
			if _, isLate := windows.Add(tx, r.Value.Key, r.Time, func(all *[]int) { *all = append(*all, number) }); isLate {
				o.late = append(o.late, number)
			}
			return nil
		})
		windows.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[[]int]) error {
			next, _ := handled.Get(tx, "count")
			closed.Produce(tx, "", window{next, w.Key, w.Start.UnixMilli(), w.End.UnixMilli(), join(w.Value)})
			return nil
		})
		defer streamtest.Go(t, p.Run)()
		var last stream.Receipt
		for i, r := range tr.records {
			last = kit.Must(input.Send(t.Context(), p, strconv.Itoa(i), r))(t)
		}
		kit.Check(t, p.Wait(t.Context(), last))

		for _, r := range streamtest.ReadAll(t, eng, closed.Topic) {
			var w window
			kit.Check(t, json.Unmarshal(r.Value, &w))
			o.closed = append(o.closed, w)
		}
		var copied []int
		for _, r := range streamtest.ReadAll(t, eng, "p.late") {
			copied = append(copied, kit.Must(strconv.Atoi(string(r.Key)))(t))
		}
		kit.Eq(t, "records in the topic of late ones", copied, o.late)
	})
	o.sort()
	return o
}

func join(numbers []int) string {
	var texts []string
	for _, n := range slices.Sorted(slices.Values(numbers)) {
		texts = append(texts, strconv.Itoa(n))
	}
	return strings.Join(texts, ",")
}

// kafkaStreams is a JVM that runs one trial after the other.
type kafkaStreams struct {
	trials io.Writer
	lines  *bufio.Scanner
}

// startKafkaStreams runs a program in testdata.
func startKafkaStreams(t *testing.T, program string) *kafkaStreams {
	if !*isWanted {
		t.Skip("it needs -streams")
	}
	dir := t.TempDir()
	classpathFile := filepath.Join(dir, "classpath")
	mvn := exec.CommandContext(t.Context(), "mvn", "-B", "-q", "-f", "testdata/pom.xml", "-Dmdep.outputFile="+classpathFile,
		"org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath")
	if out, err := mvn.CombinedOutput(); err != nil {
		t.Fatalf("fetch Kafka Streams: %v\n%s", err, out)
	}

	java := exec.CommandContext(t.Context(), "java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Djava.io.tmpdir="+dir,
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", string(kit.Must(os.ReadFile(classpathFile))(t)),
		filepath.Join("testdata", program), filepath.Join(dir, "state"))
	java.Stderr = os.Stderr
	k := &kafkaStreams{kit.Must(java.StdinPipe())(t), bufio.NewScanner(kit.Must(java.StdoutPipe())(t))}
	kit.Check(t, java.Start())
	t.Cleanup(func() { _ = java.Wait() }) // the end of the test's context has killed it
	return k
}

func (k *kafkaStreams) run(t *testing.T, tr trial) (o outcome) {
	line := fmt.Sprint(tr.size, tr.step, tr.gap, tr.grace)
	for _, r := range tr.records {
		line += fmt.Sprintf(" %s %d", r.Key, r.At)
	}
	for _, answer := range k.ask(t, line) {
		switch kind, fields, _ := strings.Cut(answer, " "); kind {
		case "late":
			o.late = append(o.late, kit.Must(strconv.Atoi(fields))(t))
		case "closed":
			var w window
			kit.Must(fmt.Sscan(fields, &w.Closer, &w.Key, &w.Start, &w.End, &w.Records))(t)
			o.closed = append(o.closed, w)
		default:
			t.Fatalf("Kafka Streams has written %q", answer)
		}
	}
	o.sort()
	return o
}

// ask sends the line of a trial, and returns the lines of its outcome.
func (k *kafkaStreams) ask(t *testing.T, line string) (answers []string) {
	kit.Must(fmt.Fprintln(k.trials, line))(t)
	for k.lines.Scan() {
		if k.lines.Text() == "end" {
			return answers
		}
		answers = append(answers, k.lines.Text())
	}
	t.Fatalf("Kafka Streams has ended at the trial %s", line)
	return nil
}
