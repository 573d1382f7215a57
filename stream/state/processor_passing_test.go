package state_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// outage lasts until a time.
type outage struct{ until atomic.Int64 }

func (o *outage) begin(d time.Duration) { o.until.Store(time.Now().Add(d).UnixNano()) }
func (o *outage) lasts() bool           { return time.Now().UnixNano() < o.until.Load() }

// registryCodec is JSON with a schema registry that can be away.
type registryCodec[V any] struct {
	outage
	refusals atomic.Int64
}

func (c *registryCodec[V]) ask() error {
	if !c.lasts() {
		return nil
	}
	c.refusals.Add(1)
	return stream.RetryAfter(2*time.Second, errBroken)
}

func (c *registryCodec[V]) Append(dst []byte, value V) ([]byte, error) {
	if err := c.ask(); err != nil {
		return nil, err
	}
	return stream.JSONCodec[V]().Append(dst, value)
}

func (c *registryCodec[V]) Decode(encoded []byte) (value V, _ error) {
	if err := c.ask(); err != nil {
		return value, err
	}
	return stream.JSONCodec[V]().Decode(encoded)
}

// Records wait for a codec that returns RetryAfter, use no attempt, and are still merged by their times.
func TestInputWaitsForItsCodec(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.MaxAttempts = 1
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		for n := range int64(4) {
			r.sendTo(nil, int32(1-n%2), eventRecord("", n, epoch.Add(time.Duration(n-10)*time.Second)))
		}
		r.sendTo(nil, 0, stream.Record{Value: []byte("bad")})
		codec := new(registryCodec[event])
		codec.begin(5 * time.Second)
		r.start(func(p *state.Processor) {
			input := events
			input.Codec = codec
			input.Handle(p, func(_ ctxType, tx *state.Tx, r record) error {
				out.Produce(tx, "", fmt.Sprint(r.Value.N))
				return nil
			})
		})
		kit.Advance(4 * time.Second)
		kit.Is(r, r.metrics().StuckErr, errBroken)
		r.settle()
		r.wantOut("0", "1", "2", "3")
		kit.Eq(r, "dead letters", r.metrics().Dead, 1)
		kit.Eq(r, "the delay is kept", codec.refusals.Load() <= 4, true)
	})
}

// The same holds for a codec that fails inside a handler, whether it encodes or decodes.
func TestHandlerWaitsForACodec(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.MaxAttempts = 1
		codec := new(registryCodec[int64])
		table := state.Table[int64]{Name: "sums", Codec: codec}
		in := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, r record) error {
				n, _ := table.Get(tx, r.Key)
				table.Put(tx, r.Key, n+1)
				return nil
			})
		})
		for range 2 {
			codec.begin(5 * time.Second)
			kit.Check(r, in.Wait(r.Context(), r.send("ann", 1)))
		}
		in.wantSums("ann:2")
		kit.Eq(r, "refusals, of one Put and then also of Get", codec.refusals.Load(), 3+6)
	})
}

// forgetfulClient does not know one topic during an outage.
type forgetfulClient struct {
	stream.Client
	outage
	topic string
}

func (c *forgetfulClient) check(topic string) error {
	if topic == c.topic && c.lasts() {
		return fmt.Errorf("%w: %s", stream.ErrUnknownTopic, topic)
	}
	return nil
}

func (c *forgetfulClient) Admin() stream.Admin { return forgetfulAdmin{c.Client.Admin(), c} }

func (c *forgetfulClient) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return forgetfulProducer{p, c}, err
}

type forgetfulAdmin struct {
	stream.Admin
	client *forgetfulClient
}

func (a forgetfulAdmin) EndOffsets(ctx context.Context, tps ...stream.TopicPartition) (stream.Offsets, error) {
	if err := a.client.check(tps[0].Topic); err != nil {
		return nil, err
	}
	return a.Admin.EndOffsets(ctx, tps...)
}

type forgetfulProducer struct {
	stream.Producer
	client *forgetfulClient
}

func (p forgetfulProducer) Begin(ctx context.Context) (stream.Txn, error) {
	txn, err := p.Producer.Begin(ctx)
	return forgetfulTxn{txn, p.client}, err
}

type forgetfulTxn struct {
	stream.Txn
	client *forgetfulClient
}

// SendOffsets also fails for an output, as it does after a record has failed.
func (t forgetfulTxn) SendOffsets(ctx context.Context, g stream.GroupMetadata, offsets stream.Offsets) error {
	if err := t.client.check(t.client.topic); err != nil {
		return err
	}
	return t.Txn.SendOffsets(ctx, g, offsets)
}

// startForgetful runs a processor with a lookup and an output, which has handled one record.
func (r *rig) startForgetful(topic string) (*instance, *forgetfulClient) {
	r.config.MaxAttempts = 1
	r.ensure("names", stream.TopicConfig{Cleanup: stream.CleanupCompact})
	client := &forgetfulClient{Client: r.client, topic: topic}
	r.client = client
	in := r.start(func(p *state.Processor) {
		state.Lookup[int]{Topic: "names"}.Follow(p)
		events.Handle(p, func(ctx ctxType, tx *state.Tx, r record) error {
			out.Produce(tx, "", r.Key)
			return addToSum(ctx, tx, r)
		})
	})
	kit.Check(r, in.Wait(r.Context(), r.send("ann", 1)))
	return in, client
}

// A topic that is unknown for a second ends no Run, and makes no dead letter, however often that happens.
func TestTopicIsUnknownForAMoment(t *testing.T) {
	for _, topic := range []string{"names", events.Topic, out.Topic, stateTopic} {
		t.Run(topic, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				in, client := r.startForgetful(topic)
				for range 2 {
					client.begin(time.Second)
					kit.Check(r, in.Wait(r.Context(), r.send("ann", 1)))
					kit.Advance(time.Minute)
				}
				in.wantSums("ann:3")
				r.wantOut("ann", "ann", "ann")
			})
		})
	}
}

func TestOutputStaysUnknown(t *testing.T) {
	onEngine(t, func(r *rig) {
		in, client := r.startForgetful(out.Topic)
		client.begin(time.Minute)
		kit.Check(r, in.Wait(r.Context(), r.send("ann", 1)))
		kit.Eq(r, "dead letters", len(r.read("p.dead")), 1)
	})
}

// A record for a partition that does not exist is the call's fault at once, although its topic exists.
func TestOutputToAMissingPartition(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.MaxAttempts = 1
		r.config.Producer.Partitioner = stream.ManualPartitioner()
		r.ensure(out.Topic, stream.TopicConfig{})
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, r record) error {
				tx.Produce(stream.Record{Topic: out.Topic, Partition: int32(r.Value.N), Value: []byte(r.Key)})
				return nil
			})
		})
		r.send("ann", 0)
		r.send("bob", 7)
		r.send("cay", 0)
		kit.Advance(10 * time.Second)
		r.wantOut("ann", "cay")
	})
}

// A lookup that is deleted ends Run, even if it is created again, so that no record is handled against an empty table.
func TestLookupIsDeleted(t *testing.T) {
	everywhere(t, func(r *rig) {
		for _, comesBack := range []bool{false, true} {
			r.ensure("names", stream.TopicConfig{Cleanup: stream.CleanupCompact})
			in := r.start(func(p *state.Processor) {
				state.Lookup[int]{Topic: "names"}.Follow(p)
				summing(p)
			})
			r.settle()
			kit.Check(r, r.eng.Admin().DeleteTopic(r.Context(), "names"))
			r.send("ann", 1)
			kit.Advance(10 * time.Second)
			if comesBack {
				r.ensure("names", stream.TopicConfig{Cleanup: stream.CleanupCompact})
			}
			kit.Is(r, in.wait(), stream.ErrUnknownTopic)
		}
	})
}

// An input may have more partitions than Config.Topic asks for, and still gets the other settings.
func TestInputWithAddedPartitions(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Topic = stream.TopicConfig{Partitions: 2}
		in := r.start(summing)
		r.settle()
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 3})
		if r.broker == nil {
			streamtest.Evict(r, r.eng, "p")
		}
		kit.Advance(time.Minute)
		kit.Check(r, in.Wait(r.Context(), r.sendTo(nil, 2, eventRecord("ann", 1, time.Time{}))))
		in.stop()

		r.config.Topic.Retention = time.Hour
		r.start(summing).wantSums("ann:1")
		kit.Eq(r, "retention.ms", kit.Must(r.eng.Admin().Topics(r.Context(), events.Topic))(r)[0].Config["retention.ms"], "3600000")
	})
}

// A handler that a stop interrupts runs again, however it words its rejection.
func TestStopMakesNoDeadLetter(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.sendAt("a", 1, epoch)
		for _, reason := range []error{context.Canceled, errors.New("rpc: context canceled"), errors.New("the query was aborted")} {
			entered := make(chan struct{})
			p := r.start(func(p *state.Processor) {
				events.Handle(p, func(ctx ctxType, _ *state.Tx, _ record) error {
					close(entered)
					<-ctx.Done()
					return stream.Reject(reason)
				})
			})
			kit.Receive(r, time.Hour, "the call", entered)
			p.stop()
		}
		p := r.start(summing)
		r.settle()
		p.wantSums("a:1")
		kit.Eq(r, "dead letters", len(r.read("p.dead")), 0)
	})
}
