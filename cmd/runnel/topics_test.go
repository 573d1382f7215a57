package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
)

// The topics commands print the same on a closed directory and through the socket, and say what is missing without one.
func TestTopics(t *testing.T) { transcripts(t, "topics", fillOrders) }

// The command compacts also where it has opened the engine itself, which otherwise cleans nothing.
func TestTopicsCompact(t *testing.T) { ownedTranscripts(t, "topics.compact", fillOrders) }

// A cancelled job stays until every queue has finished it, and the command says so.
func TestTopicsCompactNamesTheReaders(t *testing.T) {
	f := newFixture(t, closed, func(t *testing.T, e *stream.Engine) {
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "mails", stream.TopicConfig{DeleteFinished: true}))
		for _, name := range []string{"mailer", "audit"} {
			kit.Must(e.NewQueue(t.Context(), stream.QueueConfig{Group: name, Topics: []string{"mails"}}))(t)
		}
	})
	f.run("produce $DIR mails --parse-key", "ann\thello\n")
	for _, step := range []struct{ queue, left string }{{"mailer", "hello\n"}, {"audit", ""}} {
		f.run("queues cancel $DIR "+step.queue+" --key ann", "")
		_, notes, _ := f.run("topics compact $DIR mails", "")
		kit.Eq(t, notes, strings.Contains(notes, "all of these have finished it: queue audit, queue mailer"), true)
		out, _, _ := f.run("consume $DIR mails", "")
		kit.Eq(t, "records", out, step.left)
	}
}

// Erasing jobs fails for as long as another queue keeps a record, and still says what it has done.
func TestQueuesErase(t *testing.T) {
	for _, mode := range []mode{closed, socket} {
		f := newFixture(t, mode, func(t *testing.T, e *stream.Engine) {
			kit.Check(t, e.Admin().CreateTopic(t.Context(), "mails", stream.TopicConfig{DeleteFinished: true}))
			for _, name := range []string{"mailer", "audit"} {
				kit.Must(e.NewQueue(t.Context(), stream.QueueConfig{Group: name, Topics: []string{"mails"}, KeepFinished: time.Hour}))(t)
			}
		})
		f.run("produce $DIR mails --parse-key", "ann\thello\nbob\tbye\n")
		f.expect("queues erase $DIR mailer --key ann", 2, "1 open job")
		f.run("queues cancel $DIR mailer --all", "")
		f.expect("queues erase $DIR mailer --key ann --dry-run", 0, "1 job would be erased")
		f.expect("queues erase $DIR mailer --key ann", 2, "1 job erased", "1 record in topic mails, kept for queue audit")
		f.run("queues cancel $DIR audit --all", "")
		f.expect("queues erase $DIR audit --key ann", 0, "1 job erased")
		kit.Eq(t, "records", f.expect("consume $DIR mails", 0), "bye\n")
	}
}

// A partition's size covers its sealed segments too.
func TestTopicsSize(t *testing.T) {
	f := newFixture(t, closed, nil)
	f.run("topics create $DIR --topic t --config segment.bytes=1024 --config max.message.bytes=1000", "")
	f.run("produce $DIR --topic t", strings.Repeat(strings.Repeat("x", 930)+"\n", 3))
	out, _, _ := f.run("topics describe $DIR --json", "")
	kit.Eq(t, out, strings.Contains(out, `"bytes":3000,`), true)
}

var benchTopics = flag.Int("topics", 100, "topics among which BenchmarkTopics divides its partitions")

// BenchmarkTopics lists 10 000 partitions that have a record each. The goal is 100 ms.
func BenchmarkTopics(b *testing.B) {
	ctx, dir := b.Context(), b.TempDir()
	e := kit.Must(stream.Open(dir, nil))(b)
	defer e.Close()
	p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(b)
	rs := make([]stream.Record, 10_000 / *benchTopics)
	for i := range *benchTopics {
		for j := range rs {
			rs[j] = stream.Record{Topic: fmt.Sprint("t", i), Partition: int32(j)}
		}
		kit.Check(b, e.Admin().CreateTopic(ctx, rs[0].Topic, stream.TopicConfig{Partitions: len(rs)}))
		kit.Must(p.ProduceAll(ctx, rs, nil))(b)
	}
	measure := func(b *testing.B) {
		for b.Loop() {
			kit.Eq(b, "status", newApp(ctx, nil, io.Discard, io.Discard).execute([]string{"topics", dir}), 0)
		}
	}
	b.Run(string(beside), measure)
	kit.Check(b, inspect.Serve(e))
	b.Run(string(socket), measure)
	kit.Check(b, e.Close())
	b.Run(string(closed), measure)
}

// fillJobs leaves the topic jobs with ten records an hour apart, each in a segment of its own. Their keys are a, b, c, a,
// and so on. The queue mail has accepted the first and given up the second, and the group audit has read three.
func fillJobs(t *testing.T, e *stream.Engine) {
	ctx := t.Context()
	config := stream.TopicConfig{Config: map[string]string{"segment.bytes": "1024", "max.message.bytes": "1000"}}
	kit.Check(t, e.Admin().CreateTopic(ctx, "jobs", config))
	p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{}))(t)
	for i := range 10 {
		clockLags.Store(t, time.Duration(10-i)*time.Hour)
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Key: []byte{"abc"[i%3]}, Value: make([]byte, 600)}))(t)
	}
	clockLags.Delete(t)
	kit.Check(t, e.Admin().SetOffsets(ctx, "audit", stream.Offsets{{Topic: "jobs"}: {Offset: 3}}))
	q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"jobs"}}))(t)
	kit.Check(t, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...))
	kit.Check(t, q.Reject(ctx, io.EOF, kit.Must(q.Receive(ctx, 1))(t)...))
	kit.Check(t, q.Close(ctx))
}

// A change says which records, open jobs and dead letters it destroys, and a dry run changes nothing.
func TestTopicsSayWhatIsDestroyed(t *testing.T) { ownedTranscripts(t, "topics.loss", fillJobs) }

// What alter announces is what retention and the queue then report.
func TestTopicsAlterIsRight(t *testing.T) {
	for _, setting := range []string{"retention.ms=1", "retention.ms=19800000", "retention.bytes=2000"} {
		f := newFixture(t, closed, fillJobs)
		out, _, _ := f.run("topics alter $DIR --topic jobs --json --config "+setting, "")
		var announced ops.TopicChanged
		kit.Check(t, json.Unmarshal([]byte(out), &announced))
		synctest.Test(t, func(t *testing.T) {
			e := kit.Must(stream.Open(f.dir, &stream.Options{WallClock: testClock}))(t)
			defer e.Close()
			synctest.Wait()
			start := kit.Must(e.Admin().StartOffsets(t.Context()))(t)[stream.TopicPartition{Topic: "jobs"}].Offset
			left := e.Metrics().Queues["mail"]
			want := ops.Loss{Records: start, Unread: start - 3, OpenJobs: 8 - left.Ready, DeadLetters: 1 - left.Dead}
			kit.Eq(t, setting, announced.Loss, want)
		})
	}
}

// Records that are younger than min.compaction.lag.ms are not removed, and replace no older ones.
func TestTopicsAlterCountsCompactionLag(t *testing.T) {
	f := newFixture(t, closed, fillJobs)
	const alter = "topics alter $DIR --topic jobs --dry-run --config cleanup.policy=compact --config min.compaction.lag.ms="
	for lag, want := range map[time.Duration]string{
		time.Minute:       "removes 7 of the 10",
		330 * time.Minute: "removes 2 of the 10",
		24 * time.Hour:    "removes 0 of the 10",
	} {
		got := f.record(fmt.Sprint(alter, lag.Milliseconds()), "")
		if !strings.Contains(got, want) || strings.Contains(got, "may remove more later") != (lag > time.Hour) {
			t.Errorf("%v: want %q in:\n%s", lag, want, got)
		}
	}
}

// No command takes memory for the unused partitions of a topic, and the error for too many names the limit.
func TestMillionPartitions(t *testing.T) {
	kit.Slow(t)
	for _, m := range []mode{closed, socket} {
		f := newFixture(t, m, nil)
		for _, c := range []struct{ command, stdin, want string }{
			{"topics create $DIR --topic t --partitions 1000001", "", "a topic has 1 to 1000000"},
			{"topics create $DIR --topic t --partitions 1000000 --config retention.ms=60000", "", "created"},
			{"consume $DIR --topic t --follow --timeout-ms 1", "", ""},
			{"produce $DIR --topic t --partition 999999", "a\nb\n", "2 records"},
			{"consume $DIR --topic t", "", "a\nb\n"},
			{"consume $DIR --topic t --last 1 --follow --max-messages 1", "", "b\n"},
			{"groups reset $DIR --group g --topic t --to-earliest --execute", "", "999999"},
			{"groups $DIR --json", "", `"lag":2,`},
			{"groups explain $DIR", "", "2 records wait"},
			{"txns $DIR", "", "no transactional ids"},
			{"verify $DIR", "", "no damage"},
			{"backup $DIR $TMP/backup", "", ""},
			{"topics alter $DIR --topic t --config retention.ms=50000", "", "altered"},
			{"topics delete $DIR --topic t", "", "destroys 2 records"},
		} {
			var got string
			bytes := kit.Allocated(func() { got = f.record(c.command, c.stdin) })
			failed := strings.Contains(got, "exit status") != strings.Contains(c.command, "1000001")
			if failed || !strings.Contains(got, c.want) || bytes > 64<<20 {
				t.Fatalf("%s, %s: allocated %d MB, want %q in:\n%s", m, c.command, bytes>>20, c.want, got)
			}
		}
	}
}
