package job_test

import (
	"context"
	"encoding/json"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

const benchCallers = 64

type letter struct{ To, Subject, Text string }

var benchLetter = letter{"ann@example.com", "Welcome", strings.Repeat("x", 50)}

// BenchmarkJobs enqueues and runs jobs on a real disk: plain records, and typed jobs with their history.
func BenchmarkJobs(b *testing.B) {
	b.Run("plain", func(b *testing.B) {
		ctx := b.Context()
		eng := kit.Must(stream.Open(b.TempDir(), nil))(b)
		defer eng.Close()
		kit.Must(eng.Admin().EnsureTopic(ctx, "jobs", stream.TopicConfig{DeleteFinished: true}))(b)
		p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(b)
		q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "jobs", Topics: []string{"jobs"}, Workers: benchCallers}))(b)
		value := kit.Must(json.Marshal(benchLetter))(b)
		measure(b,
			func() error { return errOf(p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Value: value})) },
			func(ctx context.Context, handled func() error) error {
				return q.Run(ctx, func(context.Context, *stream.Delivery) error { return handled() })
			})
	})
	b.Run("typed", func(b *testing.B) {
		ctx := b.Context()
		eng := kit.Must(stream.Open(b.TempDir(), nil))(b)
		defer eng.Close()
		q := kit.Must(job.Open(ctx, eng, job.Config{Name: "jobs", Workers: benchCallers}))(b)
		mail := job.Kind[letter]{Name: "mail"}
		measure(b,
			func() error { return errOf(mail.Enqueue(ctx, q, benchLetter)) },
			func(ctx context.Context, handled func() error) error {
				mail.Handle(q, func(context.Context, *job.Job[letter]) error { return handled() })
				return q.Run(ctx)
			})
	})
}

// measure enqueues b.N jobs from many goroutines, and runs the queue until it has handled them.
func measure(b *testing.B, enqueue func() error, run func(ctx context.Context, handled func() error) error) {
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	var sent, handled atomic.Int64
	var callers sync.WaitGroup
	b.ReportAllocs()
	b.ResetTimer()
	for range benchCallers {
		callers.Go(func() {
			for sent.Add(1) <= int64(b.N) {
				if err := enqueue(); err != nil {
					b.Error(err)
					stop()
					return
				}
			}
		})
	}
	err := run(ctx, func() error {
		if handled.Add(1) == int64(b.N) {
			stop()
		}
		return nil
	})
	callers.Wait()
	b.StopTimer()
	kit.Says(b, err, context.Canceled, "")
}
