package consumer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// waitCounter is a context that counts how often a call begins to wait on it.
type waitCounter struct {
	context.Context
	waits atomic.Int64
}

func (c *waitCounter) Done() <-chan struct{} {
	c.waits.Add(1)
	return c.Context.Done()
}

// An idle loop does not wake. It still commits what it has read, stays in its group and gets the next record at once.
func TestIdleLoopsDoNotWake(t *testing.T) {
	for _, loop := range []string{"Records", "Batches", "Process"} {
		t.Run(loop, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				ctx := &waitCounter{Context: t.Context()}
				config := stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, MaxPollInterval: 10 * time.Second}
				var got atomic.Int64
				go func() {
					switch loop {
					case "Records":
						for range rig.NewConsumer(t, eng, config).Records(ctx) {
							got.Add(1)
						}
					case "Batches":
						for range rig.NewConsumer(t, eng, config).Batches(ctx, 1, 0) {
							got.Add(1)
						}
					default:
						c := stream.ProcessConfig{Consumer: config}
						c.Producer.TransactionalID = "x"
						_ = eng.Process(ctx, c, func(context.Context, stream.Txn, []stream.Record) error {
							got.Add(1)
							return nil
						})
					}
				}()
				synctest.Wait()
				for n := int64(1); n <= 2; n++ {
					rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
					synctest.Wait()
					kit.Eq(t, "records", got.Load(), n)
					time.Sleep(7 * time.Second)
					kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[rig.TP("a", 0)].Offset, n)
					time.Sleep(7 * time.Second) // a loop that fell asleep during the commit looks once more
					ctx.waits.Store(0)
					time.Sleep(time.Minute)
					kit.Eq(t, "wakeups in a minute", ctx.waits.Load(), 0)
				}
			})
		})
	}
}

// Whatever concerns a sleeping loop wakes it.
func TestIdleLoopWakes(t *testing.T) {
	type loop struct {
		stream.Consumer
		eng *stream.Engine
		got chan stream.Record
	}
	for name, fn := range map[string]func(t *testing.T, l loop){
		"another poll": func(t *testing.T, l loop) { rig.Poll(t, l, 1) },
		"Unsubscribe":  func(t *testing.T, l loop) { kit.Check(t, l.Unsubscribe()) },
		"Close":        func(t *testing.T, l loop) { kit.Check(t, l.Close(t.Context())) },
		"Seek": func(t *testing.T, l loop) {
			kit.Check(t, l.SeekToStart())
			<-l.got
		},
		"a new partition": func(t *testing.T, l loop) {
			kit.Check(t, l.eng.Admin().AddPartitions(t.Context(), "a", 2))
			rig.Fill(t, l.eng, rig.TP("a", 1), 0, 1)
			<-l.got
		},
		"a commit marker": func(t *testing.T, l loop) {
			p := rig.NewProducer(t, l.eng, stream.ProducerConfig{TransactionalID: "x"})
			tx := kit.Must(p.Begin(t.Context()))(t)
			kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			time.Sleep(10 * time.Second)
			kit.Check(t, tx.Commit(t.Context()))
			<-l.got
		},
		"a record whose loop body exceeds MaxPollInterval": func(t *testing.T, l loop) {
			rig.Fill(t, l.eng, rig.TP("a", 0), 0, 1)
			time.Sleep(10 * time.Second)
			kit.Eq(t, "members", len(rig.GroupOf(t, l.eng).Members), 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
				l := loop{rig.NewConsumer(t, eng, stream.ConsumerConfig{
					Group: "g", Topics: []string{"a"}, Reset: stream.ResetLatest, MinBytes: 1000,
					MaxPollInterval: 5 * time.Second,
				}), eng, make(chan stream.Record)}
				ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
				defer cancel()
				go func() {
					defer close(l.got)
					for r := range l.Records(ctx) {
						select {
						case l.got <- r:
						case <-ctx.Done():
						}
					}
				}()
				time.Sleep(10 * time.Second)
				fn(t, l)
				kit.Check(t, ctx.Err())
			})
		})
	}
}
