package move_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
)

var errInjected = errors.New("injected fault")

// fakeCluster makes a second engine the target of moves.
type fakeCluster struct {
	*stream.Engine
	t *testing.T
	// hook runs before and after each change. Its error fails the call. A batch that fails before stays in flight.
	hook     func(call string) error
	noQueues bool

	mu        sync.Mutex
	epoch     int
	producers map[stream.TopicPartition]lastBatch
	inFlight  []func() (int64, error)
	sequences map[string]map[stream.TopicPartition]int64
	queues    map[string]stream.Offsets
}

// lastBatch is what a partition remembers of the moves' producer.
type lastBatch struct {
	move.Stamp
	base, count int64
}

func (c *fakeCluster) Admin() stream.Admin { return fakeAdmin{c.Engine.Admin(), c} }

func (c *fakeCluster) change(call string, fn func() error) error {
	if err := c.hook(call); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return c.hook(call + " done")
}

// deliver lets the batches in flight arrive.
func (c *fakeCluster) deliver() {
	c.mu.Lock()
	late := c.inFlight
	c.inFlight = nil
	c.mu.Unlock()
	for _, write := range late {
		_, _ = write()
	}
}

type fakeAdmin struct {
	stream.Admin
	c *fakeCluster
}

func (a fakeAdmin) Topics(ctx context.Context, names ...string) ([]stream.TopicInfo, error) {
	if err := a.c.hook("topics"); err != nil {
		return nil, err
	}
	return a.Admin.Topics(ctx, names...)
}

func (a fakeAdmin) AlterTopic(ctx context.Context, topic string, set map[string]string, unset ...string) error {
	return a.c.change("alter", func() error { return a.Admin.AlterTopic(ctx, topic, set, unset...) })
}

func (f fakeTarget) Alter(ctx context.Context, topic string, set map[string]string, unset []string) error {
	return f.c.Admin().AlterTopic(ctx, topic, set, unset...)
}

func (f fakeTarget) FitAge(context.Context, string, map[string]string) {}

func (f fakeTarget) CheckAlter(context.Context, string, map[string]string, []string) error {
	return nil
}
func (f fakeTarget) CheckSequences(context.Context) error { return nil }
func (f fakeTarget) Limits() move.Limits                  { return move.Limits{BatchBytes: chunkBytes} }

func (a fakeAdmin) SetOffsets(ctx context.Context, group string, o stream.Offsets) error {
	return a.c.change("offsets", func() error { return a.Admin.SetOffsets(ctx, group, o) })
}

func (a fakeAdmin) DeleteRecords(ctx context.Context, before map[stream.TopicPartition]int64) error {
	return a.c.change("trim", func() error { return a.Admin.DeleteRecords(ctx, before) })
}

func (a fakeAdmin) OpenMove(context.Context, stream.Compression) (move.Target, error) {
	a.c.mu.Lock()
	defer a.c.mu.Unlock()
	a.c.epoch++
	return fakeTarget{a.c, a.c.epoch}, nil
}

type fakeTarget struct {
	c     *fakeCluster
	epoch int
}

func (f fakeTarget) Close()            {}
func (f fakeTarget) Stamp() move.Stamp { return move.Stamp{Epoch: int16(f.epoch)} }

func (f fakeTarget) Check(context.Context) error {
	f.c.mu.Lock()
	defer f.c.mu.Unlock()
	if f.epoch != f.c.epoch {
		return stream.ErrFenced
	}
	return nil
}

func (c *fakeCluster) log(tp stream.TopicPartition) *broker.LogHandle {
	return kit.Must(kit.Must(internals.Broker(c.Engine).Catalog.Partition(tp))(c.t).Log())(c.t)
}

// isMarker recognises the record that stands for a fence's marker.
func isMarker(r stream.Record) bool { return r.Timestamp.UnixMilli() == markerTime }

const markerTime = 1 << 33

func (f fakeTarget) Fence(_ context.Context, tps []stream.TopicPartition) error {
	return f.c.change("fence", func() error {
		f.c.mu.Lock()
		defer f.c.mu.Unlock()
		if f.epoch != f.c.epoch {
			return stream.ErrFenced
		}
		for _, tp := range tps {
			var b batch.Builder
			b.Reset(nil)
			b.Append(markerTime, []byte("marker"), []byte{}, nil)
			kit.Must(f.c.log(tp).Append(b.Seal(batch.NoProducer())))(f.c.t)
			if int(f.c.producers[tp].Epoch) < f.epoch {
				f.c.producers[tp] = lastBatch{Stamp: f.Stamp()}
			}
		}
		return nil
	})
}

func (f fakeTarget) Append(_ context.Context, ws ...*move.Write) {
	for _, w := range ws {
		w.Base, w.Err = f.append(w.To, w.Stamp, w.Batch)
	}
}

func (f fakeTarget) append(tp stream.TopicPartition, s move.Stamp, b batch.Batch) (int64, error) {
	c := f.c
	write := func() (int64, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		p := kit.Must(internals.Broker(c.Engine).Catalog.Partition(tp))(c.t)
		switch last, known := c.producers[tp]; {
		case s.Epoch < last.Epoch:
			return 0, stream.ErrFenced
		case s == last.Stamp && int64(b.Count()) == last.count:
			return last.base, nil
		case known && s != last.After(last.count) && (s.Epoch == last.Epoch || s.Sequence > 0):
			return 0, move.ErrSequence
		case len(b) > p.Topic().MaxMessageBytes():
			return 0, stream.ErrRecordTooLarge
		}
		a, err := c.log(tp).Append(b)
		c.producers[tp] = lastBatch{s, a.Base, int64(b.Count())}
		return a.Base, err
	}
	if err := c.hook("append " + tp.Topic); err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.inFlight = append(c.inFlight, write)
		return 0, err
	}
	base, err := write()
	return base, errors.Join(err, c.hook("append "+tp.Topic+" done"))
}

func (f fakeTarget) Scan(
	_ context.Context, tp stream.TopicPartition, from, to int64, visit func(batch.Batch) error,
) error {
	cur := f.c.log(tp).NewCursor(from)
	defer cur.Close()
	for cur.Offset() < to {
		b, err := cur.Next(to)
		if err == nil && b.BaseTimestamp() != markerTime {
			err = visit(b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f fakeTarget) SetSequences(_ context.Context, byName map[string]map[stream.TopicPartition]int64) error {
	return f.c.change("sequences", func() error { f.c.sequences = maps.Clone(byName); return nil })
}

func (f fakeTarget) CheckQueues(context.Context) error {
	if f.c.noQueues {
		return stream.ErrUnsupported
	}
	return nil
}

func (f fakeTarget) SetQueueStart(_ context.Context, queue string, o stream.Offsets) error {
	f.c.queues[queue] = o
	return nil
}

func (a fakeAdmin) CheckFullQueues() error { return nil }

func (f fakeTarget) CheckImport(_ context.Context, queue string) (bool, error) {
	return internals.Broker(f.c.Engine).Queues().Has(queue), f.c.hook("check import")
}

// Import has the engine run the queue on its own topics.
func (f fakeTarget) Import(ctx context.Context, queue string, fill func(*meta.Store) error) error {
	return f.c.change("import", func() error {
		queues := internals.Broker(f.c.Engine).Queues()
		if queues.Has(queue) {
			kit.Check(f.c.t, queues.Delete(ctx, queue))
		}
		if err := fill(queues.Store()); err != nil {
			return errors.Join(err, queues.Store().DeleteQueue(queue))
		}
		return queues.Repaired(ctx)
	})
}

// readFrom returns the records from an offset, or from the log start if that is later.
func readFrom(
	t *testing.T, e *stream.Engine, tp stream.TopicPartition, from int64, i stream.Isolation,
) (all []stream.Record) {
	ctx := t.Context()
	c := kit.Must(e.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetNone, Isolation: i, MaxWait: -1}))(t)
	defer c.Close(ctx)
	from = max(from, kit.Must(e.Admin().StartOffsets(ctx, tp))(t)[tp].Offset)
	kit.Check(t, errors.Join(c.Assign(tp), c.Seek(tp, from)))
	for {
		rs := kit.Must(c.Poll(ctx, 100))(t)
		if len(rs) == 0 {
			return all
		}
		all = slices.Concat(all, slices.DeleteFunc(rs, isMarker))
	}
}

// chunkBytes is the largest batch that the fake cluster takes. A move makes no larger chunks for any cluster.
const chunkBytes = 1_000_000
