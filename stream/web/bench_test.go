package web_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// timeScreen asks for a screen, checks that it has a text, and returns the time that took and the wait that it asks for.
func timeScreen(b *testing.B, page http.Handler, query, refresh, want string) (took, wait time.Duration) {
	request := httptest.NewRequest(http.MethodGet, "http://localhost/?"+query, nil)
	request.RemoteAddr = "127.0.0.1:1"
	request.Header.Set("Runnel-Refresh", refresh)
	answer := httptest.NewRecorder()
	begin := time.Now()
	page.ServeHTTP(answer, request)
	took = time.Since(begin)

	body := answer.Body.String()
	if answer.Code != http.StatusOK || !strings.Contains(body, want) {
		b.Fatalf("%s: status %d, and no %q in:\n%s", query, answer.Code, want, body)
	}
	millis, _ := strconv.Atoi(refreshPattern.FindStringSubmatch(body)[1])
	return took, time.Duration(millis) * time.Millisecond
}

var refreshPattern = regexp.MustCompile(`data-refresh="(\d+)"`)

// benchmarkScreens takes pairs of a query and a text that its screen must have.
func benchmarkScreens(b *testing.B, eng *stream.Engine, screens [][2]string) {
	page := localPage(eng, nil)
	for _, screen := range screens {
		b.Run(screen[0], func(b *testing.B) {
			var times []time.Duration
			for b.Loop() {
				took, _ := timeScreen(b, page, screen[0], "", screen[1])
				times = append(times, took)
			}
			b.ReportMetric(times[0].Seconds()*1000, "first-ms")
			slices.Sort(times)
			b.ReportMetric(times[len(times)/2].Seconds()*1000, "median-ms")
			b.ReportMetric(0, "ns/op")
		})
	}
}

func openForBenchmark(b *testing.B, dir string) *stream.Engine {
	eng := kit.Must(stream.Open(dir, nil))(b)
	b.Cleanup(func() { kit.Check(b, eng.Close()) })
	return eng
}

// fill creates a topic if it is missing, and adds n records, to the partitions in turn.
func fill(b *testing.B, eng *stream.Engine, topic string, partitions, n int, headers ...stream.Header) {
	ctx := b.Context()
	kit.Must(eng.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{Partitions: partitions}))(b)
	config := stream.ProducerConfig{Partitioner: stream.RoundRobinPartitioner()}
	producer := kit.Must(eng.NewProducer(ctx, config))(b)
	record := stream.Record{Topic: topic, Value: []byte(`{"order":48211,"status":"paid","total":17.5}`), Headers: headers}
	for range n {
		producer.Produce(ctx, &record, nil)
	}
	kit.Check(b, producer.Close(ctx))
}

// The screens of a topic with 10 000 partitions, all with records, which a group and a queue have not read.
func BenchmarkManyPartitions(b *testing.B) {
	const partitions = 10_000
	ctx := b.Context()
	dir := b.TempDir()
	eng := openForBenchmark(b, dir)
	fill(b, eng, "orders", partitions, 30*partitions)
	offsets := stream.Offsets{}
	for n := range int32(partitions) {
		offsets[stream.TopicPartition{Topic: "orders", Partition: n}] = stream.OffsetMetadata{Offset: 1}
	}
	kit.Check(b, eng.Admin().SetOffsets(ctx, "billing", offsets))
	kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "mailer", Topics: []string{"orders"}}))(b)

	screens := [][2]string{
		{"overview", "290,000"}, {"topic=orders&page=100", "partitions 4950 to 4999"},
		{"topic=orders&partition=9999&offset=3", "48211"}, {"group=billing", "290,000"}, {"queue=mailer", "300,000"},
	}
	b.Run("running", func(b *testing.B) { benchmarkScreens(b, eng, screens) })
	kit.Check(b, eng.Close())
	b.Run("reopened", func(b *testing.B) { benchmarkScreens(b, openForBenchmark(b, dir), screens) })
}

// The screens of a queue with ten million jobs: a tenth dead, and the others half scheduled and half ready.
func BenchmarkManyJobs(b *testing.B) {
	const dead, scheduled, ready = 1_000_000, 4_500_000, 4_500_000
	ctx := b.Context()
	eng := openForBenchmark(b, b.TempDir())
	fill(b, eng, "emails", 4, scheduled, stream.NotBefore(time.Now().Add(time.Hour)))
	fill(b, eng, "emails", 4, dead)
	queue := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "mailer", Topics: []string{"emails"}, Workers: 256}))(b)
	running, stop := context.WithCancel(ctx)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		_ = queue.Run(running, func(_ context.Context, d *stream.Delivery) error {
			return stream.Reject(fmt.Errorf("mailbox %d: %w", 1000+d.Offset, errors.ErrUnsupported))
		})
	}()
	for poll := time.Tick(100 * time.Millisecond); eng.Metrics().Queues["mailer"].Dead < dead; {
		<-poll
	}
	stop()
	<-stopped
	fill(b, eng, "emails", 4, ready)

	benchmarkScreens(b, eng, [][2]string{
		{"overview", "4,500,000"}, {"topic=emails", "48211"}, {"queue=mailer&state=ready", "48211"},
		{"queue=mailer&state=scheduled", "due in"}, {"queue=mailer&state=dead", "mailbox *"},
	})
}

// What an open page costs a producer that keeps a core busy. The page refreshes as its script does. Rounds with and
// without it take turns, each on a new engine in memory, since a disk's rate varies by more than the cost.
func BenchmarkOpenPage(b *testing.B) {
	for _, screen := range [][2]string{{"overview", "figures"}, {"topic=orders", "tail"}} {
		b.Run(screen[0], func(b *testing.B) {
			var ratios []float64
			var busy, open time.Duration
			for b.Loop() {
				alone := producingRate(b, func(http.Handler) { <-time.After(time.Second) })
				beside := producingRate(b, func(page http.Handler) {
					<-time.After(time.Second / 2)
					took, wait := timeScreen(b, page, screen[0], screen[1], "orders")
					<-time.After(wait - time.Second/2)
					busy += took
					open += took + wait
				})
				ratios = append(ratios, beside/alone)
			}
			slices.Sort(ratios)
			b.ReportMetric(100*ratios[len(ratios)/2], "%-of-rate")
			b.ReportMetric(100*busy.Seconds()/open.Seconds(), "%-busy")
			b.ReportMetric(0, "ns/op")
		})
	}
}

// producingRate returns the records in a second that ProduceSync writes while meanwhile runs.
func producingRate(b *testing.B, meanwhile func(page http.Handler)) float64 {
	eng := kit.Must(stream.OpenMemory(nil))(b)
	defer eng.Close()
	fill(b, eng, "orders", 16, 1000)
	runtime.GC()
	producer := kit.Must(eng.NewProducer(b.Context(), stream.ProducerConfig{Acks: stream.AcksWritten}))(b)
	defer producer.Close(b.Context())
	ctx, stop := context.WithCancel(b.Context())
	written := make(chan int)
	begin := time.Now()
	go func() {
		record := stream.Record{Topic: "orders", Value: []byte("2 apples")}
		n := 0
		for ctx.Err() == nil {
			if _, err := producer.ProduceSync(b.Context(), &record); err != nil {
				b.Error(err)
			}
			n++
		}
		written <- n
	}()
	meanwhile(localPage(eng, nil))
	stop()
	return float64(<-written) / time.Since(begin).Seconds()
}
