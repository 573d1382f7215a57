package rig

import (
	"bufio"
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// CreateWithSmallSegments creates a topic with segments of 1 KiB.
func CreateWithSmallSegments(t testing.TB, eng *stream.Engine, topic string, partitions int) {
	t.Helper()
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), topic,
		stream.TopicConfig{Partitions: partitions, SegmentBytes: 1 << 10}))
}

// WantClosed is kit.Is for ErrClosed on goroutines other than the test's own.
func WantClosed(t testing.TB, err error) {
	t.Helper()
	if !IsClosed(err) {
		t.Errorf("error %v, want ErrClosed", err)
	}
}

// WantDuration fails the test unless f takes exactly d of virtual time.
func WantDuration(t *testing.T, what string, d time.Duration, f func()) {
	t.Helper()
	begin := time.Now()
	f()
	if took := time.Since(begin); took != d {
		t.Fatalf("%s took %v, want %v", what, took, d)
	}
}

// Report is kit.Check for goroutines other than the test's own.
func Report(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

func TP(topic string, partition int32) stream.TopicPartition {
	return stream.TopicPartition{Topic: topic, Partition: partition}
}

func Create(t testing.TB, client stream.Client, topic string, partitions int) {
	t.Helper()
	kit.Check(t, client.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{Partitions: partitions}))
}

func NewProducer(t testing.TB, client stream.Client, c stream.ProducerConfig) stream.Producer {
	t.Helper()
	return kit.Must(client.NewProducer(t.Context(), c))(t)
}

// NewConsumer returns a consumer that does not wait for records unless c sets MaxWait.
func NewConsumer(t testing.TB, client stream.Client, c stream.ConsumerConfig) stream.Consumer {
	t.Helper()
	if c.MaxWait == 0 {
		c.MaxWait = -1
	}
	return kit.Must(client.NewConsumer(t.Context(), c))(t)
}

// Fill appends records with the values first, first+1, … end-1 to a partition.
func Fill(t testing.TB, client stream.Client, to stream.TopicPartition, first, end int) {
	t.Helper()
	p := NewProducer(t, client, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	var rs []stream.Record
	for i := first; i < end; i++ {
		rs = append(rs, stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte(strconv.Itoa(i))})
	}
	kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
	kit.Check(t, p.Close(t.Context()))
}

// Poll returns the values of one Poll.
func Poll(t testing.TB, c stream.Consumer, max int) []string {
	t.Helper()
	return Values(kit.Must(c.Poll(t.Context(), max))(t))
}

// Finish marks the records of the last poll as finished, with a poll that does nothing else.
func Finish(c stream.Consumer) {
	ended, end := context.WithCancel(context.Background())
	end()
	_, _ = c.Poll(ended, 1)
}

func Values(rs []stream.Record) []string {
	vs := []string{}
	for _, r := range rs {
		vs = append(vs, string(r.Value))
	}
	return vs
}

// ReadAll returns the records of a partition, from the first.
func ReadAll(t testing.TB, client stream.Client, tps ...stream.TopicPartition) (all []stream.Record) {
	t.Helper()
	c := NewConsumer(t, client, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadUncommitted, Visibility: stream.Published})
	kit.Check(t, c.Assign(tps...))
	for {
		rs := kit.Must(c.Poll(t.Context(), 0))(t)
		if len(rs) == 0 {
			kit.Check(t, c.Close(t.Context()))
			return all
		}
		all = append(all, rs...)
	}
}

// EndOf returns the log end offset of a partition.
func EndOf(t testing.TB, client stream.Client, p stream.TopicPartition) int64 {
	t.Helper()
	return kit.Must(client.Admin().EndOffsets(t.Context(), p))(t)[p].Offset
}

// Committed returns the offset that c's group has committed, -1 if none.
func Committed(t testing.TB, c stream.Consumer, p stream.TopicPartition) int64 {
	t.Helper()
	o, ok := kit.Must(c.Committed(context.Background(), p))(t)[p]
	if !ok {
		return -1
	}
	return o.Offset
}

// Numbers returns the decimal forms of first, first+1, … end-1.
func Numbers(first, end int) []string {
	vs := []string{}
	for i := first; i < end; i++ {
		vs = append(vs, strconv.Itoa(i))
	}
	return vs
}

const Forever = 24 * time.Hour // longer than any test: a wait that has to be ended by something else

// Exposition parses the subset of Prometheus's text format in use. HELP and TYPE lines must precede every metric.
func Exposition(t *testing.T, m stream.Metrics) map[string]float64 {
	t.Helper()
	var text strings.Builder
	kit.Check(t, m.WritePrometheus(&text))
	values := map[string]float64{}
	var help, typed, kind string
	for lines := bufio.NewScanner(strings.NewReader(text.String())); lines.Scan(); {
		f := strings.SplitN(lines.Text(), " ", 4)
		switch {
		case f[0] == "#" && f[1] == "HELP":
			help = f[2]
		case f[0] == "#" && f[1] == "TYPE":
			typed, kind = f[2], f[3]
		default:
			at := strings.LastIndexByte(lines.Text(), ' ')
			series := lines.Text()[:at]
			name, _, _ := strings.Cut(series, "{")
			if kind == "histogram" {
				name = name[:strings.LastIndexByte(name, '_')]
			}
			if name != help || name != typed {
				t.Errorf("%s comes behind the help of %s and the type of %s", name, help, typed)
			}
			if _, twice := values[series]; twice {
				t.Errorf("%s is there twice", series)
			}
			values[series] = kit.Must(strconv.ParseFloat(lines.Text()[at+1:], 64))(t)
		}
	}
	return values
}

var Codecs = map[string]stream.Compression{
	"none": stream.CompressionNone, "gzip": stream.CompressionGzip, "snappy": stream.CompressionSnappy,
	"lz4": stream.CompressionLZ4, "zstd": stream.CompressionZstd,
}

func LastSequence(t testing.TB, p stream.Producer, part stream.TopicPartition) int64 {
	t.Helper()
	return kit.Must(p.LastSequence(t.Context(), part))(t)
}

// Verbs are the ways to send one record.
var Verbs = map[string]func(p stream.Producer, ctx context.Context, r *stream.Record) (stream.Receipt, error){
	"ProduceSync": func(p stream.Producer, ctx context.Context, r *stream.Record) (stream.Receipt, error) {
		return p.ProduceSync(ctx, r)
	},
	"Produce": func(p stream.Producer, ctx context.Context, r *stream.Record) (rec stream.Receipt, err error) {
		done := make(chan struct{})
		p.Produce(ctx, r, func(got stream.Receipt, e error) { rec, err = got, e; close(done) })
		<-done
		return rec, err
	},
	"ProduceAll": func(p stream.Producer, ctx context.Context, r *stream.Record) (stream.Receipt, error) {
		out, err := p.ProduceAll(ctx, []stream.Record{*r}, nil)
		if len(out) != 1 || out[0].Err != err {
			panic(fmt.Sprint(out, err))
		}
		return out[0].Receipt, err
	},
}

// Jobs0 is the partition in which most tests of queues have their jobs.
var Jobs0 = TP("jobs", 0)
