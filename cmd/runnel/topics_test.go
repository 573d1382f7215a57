package main

import (
	"flag"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
)

// The topics commands print the same on a closed directory and through the socket, and say what is missing without one.
func TestTopics(t *testing.T) { transcripts(t, "topics", fillOrders) }

// A partition's size covers its sealed segments too.
func TestTopicsSize(t *testing.T) {
	f := newFixture(t, closed, nil)
	f.run("topics create $DIR --topic t --config segment.bytes=1024 --config max.message.bytes=1000", "")
	f.run("produce $DIR --topic t", strings.Repeat(strings.Repeat("x", 930)+"\n", 3))
	out, _, _ := f.run("topics describe $DIR --json", "")
	testkit.Eq(t, out, strings.Contains(out, `"bytes":3000,`), true)
}

var benchTopics = flag.Int("topics", 100, "topics among which BenchmarkTopics divides its partitions")

// BenchmarkTopics lists 10 000 partitions that have a record each. The goal is 100 ms.
func BenchmarkTopics(b *testing.B) {
	ctx, dir := b.Context(), b.TempDir()
	e := testkit.Must(stream.Open(dir, nil))(b)
	defer e.Close()
	p := testkit.Must(e.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(b)
	rs := make([]stream.Record, 10_000 / *benchTopics)
	for i := range *benchTopics {
		for j := range rs {
			rs[j] = stream.Record{Topic: fmt.Sprint("t", i), Partition: int32(j)}
		}
		testkit.Check(b, e.Admin().CreateTopic(ctx, rs[0].Topic, stream.TopicConfig{Partitions: len(rs)}))
		testkit.Must(p.ProduceAll(ctx, rs, nil))(b)
	}
	measure := func(b *testing.B) {
		for b.Loop() {
			testkit.Eq(b, "status", newApp(ctx, nil, io.Discard, io.Discard).execute([]string{"topics", dir}), 0)
		}
	}
	b.Run(string(beside), measure)
	testkit.Check(b, inspect.Serve(e))
	b.Run(string(socket), measure)
	testkit.Check(b, e.Close())
	b.Run(string(closed), measure)
}
