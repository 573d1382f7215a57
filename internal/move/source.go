package move

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/stream"
)

// Source is an engine, in this process or behind the inspect socket. The JSON names of its types never change.
type Source interface {
	// Describe describes topics; without names, all.
	Describe(ctx context.Context, topics []string) (Snapshot, error)
	// Read returns the first chunk of a range that ends at or below Partition.Stable. It is safe for concurrent use.
	Read(ctx context.Context, req ReadRequest) (*Chunk, error)
}

// Snapshot describes a source.
type Snapshot struct {
	Topics []Topic `json:"topics"`
	Queues int     `json:"queues"`
	Cleans bool    `json:"cleans"` // retention and compaction are running
}

// Topic describes a source topic.
type Topic struct {
	Name       string            `json:"name"`
	ID         [16]byte          `json:"id"`
	Config     map[string]string `json:"config"`
	Partitions []Partition       `json:"partitions"`
}

// Partition describes a source log.
type Partition struct {
	Start   int64   `json:"start"`
	Stable  int64   `json:"stable"` // records below it are durable, and their transactions decided
	End     int64   `json:"end"`
	Cleaner Cleaner `json:"cleaner"` // from before the offsets were read
}

// Cleaner is the cleaner point of a partition at a time of the source's clock.
type Cleaner struct {
	Point  int64 `json:"point"`
	Millis int64 `json:"ms"`
}

// ReadRequest asks for the records at offsets [From, To).
type ReadRequest struct {
	TopicID   [16]byte `json:"topic_id"`
	Partition int32    `json:"partition"`
	From      int64    `json:"from"`
	To        int64    `json:"to"`
}

// Chunk is the records of a span. The span begins after ReadRequest.From if the log does.
type Chunk struct {
	Span
	Cleaner Cleaner `json:"cleaner"` // from after the records were read
	Batch   []byte  `json:"-"`       // uncompressed; nil without records
}

// Attachment returns the bytes that cross the socket outside the JSON.
func (c *Chunk) Attachment() *[]byte { return &c.Batch }

const (
	chunkBytes   = 1_000_000 // below Kafka's default max.message.bytes; a larger record is a chunk of its own
	chunkRecords = 50_000    // keeps a journal entry below chunkBytes
)

// Local is an engine in this process.
type Local struct{ Engine *stream.Engine }

// Describe implements Source. It syncs the logs.
func (s Local) Describe(ctx context.Context, names []string) (Snapshot, error) {
	b := s.Engine.Broker()
	if err := b.CheckReadCommitted(); err != nil {
		return Snapshot{}, err
	}
	topics, err := s.Engine.Admin().Topics(ctx, slices.Compact(slices.Sorted(slices.Values(names)))...)
	if err != nil {
		return Snapshot{}, err
	}
	out := Snapshot{Queues: len(b.Queues().Queues()), Cleans: b.Cleans()}
	for _, info := range topics {
		t := Topic{info.Name, info.ID, info.Config, make([]Partition, info.Partitions)}
		err := forEach(ctx, info.Partitions, func(ctx context.Context, n int) (err error) {
			t.Partitions[n], err = s.describe(ctx, t.ID, int32(n))
			return err
		})
		if err == nil {
			out.Topics = append(out.Topics, t)
		} else if !errors.Is(err, stream.ErrUnknownTopic) {
			return Snapshot{}, err
		}
	}
	return out, nil
}

func (s Local) open(id [16]byte, n int32) (*broker.Partition, *broker.LogHandle, error) {
	t := s.Engine.Broker().TopicByID(id)
	if t == nil || n < 0 || int(n) >= len(t.Partitions()) {
		return nil, nil, fmt.Errorf("%w: it was deleted at the source", stream.ErrUnknownTopic)
	}
	p := t.Partitions()[n]
	l, err := p.Log()
	return p, l, err
}

func (s Local) cleaner(p *broker.Partition) (Cleaner, error) {
	point, err := p.CleanerPoint()
	return Cleaner{point, s.Engine.Broker().NowMillis()}, err
}

func (s Local) describe(ctx context.Context, id [16]byte, n int32) (d Partition, err error) {
	p, l, err := s.open(id, n)
	if err != nil {
		return d, err
	}
	if d.Cleaner, err = s.cleaner(p); err != nil {
		return d, err
	}
	d.Stable, err = l.SyncStable(ctx)
	d.Start, d.End, _ = l.Bounds()
	return d, err
}

// Read implements Source.
func (s Local) Read(ctx context.Context, req ReadRequest) (*Chunk, error) {
	for {
		p, l, err := s.open(req.TopicID, req.Partition)
		if err != nil {
			return nil, err
		}
		start, end, _ := l.Bounds()
		if req.From < 0 || req.From >= req.To || req.To > end {
			return nil, fmt.Errorf("%w: %d to %d, and the log ends at %d", stream.ErrOffsetOutOfRange, req.From, req.To, end)
		}
		c, err := s.read(ctx, p.TopicPartition(), min(max(req.From, start), req.To), req.To)
		if now, _, _ := l.Bounds(); errors.Is(err, stream.ErrOffsetOutOfRange) && now > start {
			continue // retention was faster
		}
		if p.Topic().Deleted() { // the records may be those of a new topic of that name
			return nil, p.DeletedError()
		}
		if err == nil {
			c.Cleaner, err = s.cleaner(p)
		}
		return c, err
	}
}

func (s Local) read(ctx context.Context, tp stream.TopicPartition, from, to int64) (*Chunk, error) {
	c, err := s.Engine.NewConsumer(ctx, stream.ConsumerConfig{
		Reset: stream.ResetNone, Isolation: stream.ReadCommitted, Reuse: true, MaxWait: -1, MaxBytes: chunkBytes / 16,
	})
	if err != nil {
		return nil, err
	}
	defer c.Close(context.WithoutCancel(ctx))
	if err := errors.Join(c.Assign(tp), c.Seek(tp, from)); err != nil {
		return nil, err
	}
	span := spanBuilder{Span: Span{From: from}}
	var b batch.Builder
	b.Reset(make([]byte, 0, min(to-from, 1000)*(chunkBytes/1000)))
	for at := from; at < to; {
		rs, err := c.Poll(ctx, int(min(to-at, 500)))
		if err != nil {
			return nil, err
		}
		for i := 0; i < len(rs) && rs[i].Offset < to; i++ {
			r := &rs[i]
			if b.Count() == chunkRecords || b.Count() > 0 && b.Len()+batch.SizeBound(r.Key, r.Value, r.Headers) > chunkBytes {
				to = r.Offset
				break
			}
			b.Append(r.Timestamp.UnixMilli(), r.Key, r.Value, r.Headers)
			span.add(r)
		}
		before := at
		if at, err = c.Position(tp); err != nil {
			return nil, err
		} else if at == before {
			return nil, fmt.Errorf("%w: offset %d cannot be read yet", stream.ErrOffsetOutOfRange, at)
		}
	}
	chunk := &Chunk{Span: span.finish(to)}
	if b.Count() > 0 {
		chunk.Batch = b.Seal(batch.NoProducer())
	}
	return chunk, nil
}
