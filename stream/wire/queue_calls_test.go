package wire

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// withLargeJob gives fn a server, and a worker of a queue that has one large job.
func withLargeJob(t *testing.T, fn func(t *testing.T, s *Server, q stream.Queue)) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		eng := kit.Must(stream.OpenMemory(nil))(t)
		defer eng.Close()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "jobs", stream.TopicConfig{}))
		p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(t)
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Value: make([]byte, 100<<10)}))(t)
		s := kit.Must(Serve(eng, nil, nil))(t)
		c := kit.Must(cluster.Connect(ctx, []string{"runnel"}, &cluster.Options{Dial: s.Dial, FullQueues: true}))(t)
		defer c.Close()

		fn(t, s, kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, Lease: time.Second}))(t))
		kit.Check(t, c.Close())
		kit.Check(t, s.Close())
		kit.Eq(t, "reserved bytes", []int{s.requestMemory.used, s.fetchMemory.used, s.callMemory.used}, []int{0, 0, 0})
	})
}

// exhaustFor takes all of a budget for a while.
func exhaustFor(b *budget, d time.Duration) {
	add := func(n int) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.used += n
	}
	add(b.size)
	time.AfterFunc(d, func() { add(-b.size) })
}

// A large reply is sent only when the server has memory for it. Its jobs use no attempt meanwhile.
func TestLargeReplyNeedsMemory(t *testing.T) {
	withLargeJob(t, func(t *testing.T, s *Server, q stream.Queue) {
		began := time.Now()
		exhaustFor(&s.fetchMemory, 3*time.Second)
		d := kit.Must(q.Receive(t.Context(), 1))(t)[0]
		kit.Eq(t, "it has waited", time.Since(began) >= 3*time.Second, true)
		kit.Eq(t, "attempt", d.Attempt, 1)
		kit.Eq(t, "bytes", len(d.Value), 100<<10)
	})
}

// A large call for which the server has no memory does not hold up the renewals on its connection.
func TestLargeCallLetsRenewalsPass(t *testing.T) {
	withLargeJob(t, func(t *testing.T, s *Server, q stream.Queue) {
		exhaustFor(&s.requestMemory, 3*time.Second)
		results := make(chan error, 10)
		go q.Run(t.Context(), func(ctx context.Context, d *stream.Delivery) error {
			results <- d.Finish(ctx, make([]byte, 2*readBuffer))
			return nil
		})
		time.Sleep(2 * time.Second)
		kit.Eq(t, "results without memory", len(results), 0)
		kit.Check(t, <-results)
	})
}
