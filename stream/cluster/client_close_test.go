package cluster_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// After a signal, a deferred Close still writes what is buffered, and commits what is finished.
func TestCloseWithAnEndedContextFinishesItsWork(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		const count = 2000
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{})
		for i := range count {
			p.Produce(t.Context(), &stream.Record{Topic: "t", Value: []byte(strconv.Itoa(i))}, nil)
		}
		kit.Check(t, p.Close(endedContext()))

		co := newConsumer(t, c, billing())
		ctx, signal := context.WithCancel(t.Context())
		defer signal()
		for r, err := range co.Records(ctx) {
			if errors.Is(err, context.Canceled) {
				break
			}
			kit.Check(t, err)
			if r.Offset == count-1 {
				signal()
			}
		}
		kit.Check(t, co.Close(ctx))
		kit.Eq(t, "committed", committedOffset(t, c, "g"), count)
	})
}

// After a signal, a queue's Close lets a quick handler finish. A slow handler leaves time for the producers that close next.
func TestCloseOfAQueueWithAnEndedContext(t *testing.T) {
	for name, work := range map[string]time.Duration{"quick": time.Second, "slow": 20 * time.Second} {
		t.Run(name, func(t *testing.T) {
			everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
				create(t, c, "t", 1)
				q := kit.Must(c.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
				fill(t, c, tp("t", 0), 0, 1)
				started, ended := make(chan struct{}), make(chan error, 1)
				go q.Run(t.Context(), func(ctx context.Context, _ *stream.Delivery) error {
					close(started)
					select {
					case <-time.After(work):
					case <-ctx.Done():
					}
					ended <- ctx.Err()
					return ctx.Err()
				})
				<-started
				_ = q.Close(endedContext())
				kit.Eq(t, "the handler has finished", <-ended == nil, name == "quick")

				p := newProducer(t, c, stream.ProducerConfig{Linger: time.Minute})
				p.Produce(t.Context(), &stream.Record{Topic: "t"}, nil)
				kit.Check(t, p.Close(endedContext()))
			})
		})
	}
}

// With a server that does not answer, the calls of Close on one client wait 5 s in all. Much later, they have 5 s again.
func TestClosesWithAnEndedContextShareTheirTime(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "t", 1)
		k.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			return nil, nil, true
		})
		for range 2 {
			began := time.Now()
			for range 3 {
				p := newProducer(t, c, stream.ProducerConfig{})
				p.Produce(t.Context(), &stream.Record{Topic: "t"}, nil)
				kit.Is(t, p.Close(endedContext()), stream.ErrClosed)
			}
			kit.Eq(t, "wait", time.Since(began).Truncate(time.Second), 5*time.Second)
			time.Sleep(time.Minute)
		}
	})
}
