package move

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// Source is an engine, in this process or behind the inspect socket. The JSON names of its types never change.
type Source interface {
	// Describe describes the named topics, or all topics if there are no names.
	Describe(ctx context.Context, topics []string) (Snapshot, error)
	// Read returns the first chunk of a range that ends at or below Partition.Stable. It is safe for concurrent use.
	Read(ctx context.Context, req ReadRequest) (*Chunk, error)
	// Queues returns, sorted by name, what each queue that reads any of these topics would lose as a share group.
	Queues(ctx context.Context, topics []string) ([]Queue, error)
}

// Snapshot describes a source.
type Snapshot struct {
	Topics      []Topic       `json:"topics"`
	Queues      int           `json:"queues"`
	Cleans      bool          `json:"cleans"` // retention and compaction are running
	QueueTopics []QueueTopics `json:"queue_topics,omitzero"`
}

// Topic describes a source topic.
type Topic struct {
	Name       string            `json:"name"`
	ID         [16]byte          `json:"id"`
	Config     map[string]string `json:"config"`
	Partitions []Partition       `json:"partitions"`
	FitsAge    bool              `json:"fits_age,omitzero"` // see broker.Topic.FitsAge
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

// Chunk is the records of a span. The span begins after ReadRequest.From if the log starts later.
type Chunk struct {
	Span
	Cleaner Cleaner `json:"cleaner"` // from after the records were read
	Batch   []byte  `json:"-"`       // uncompressed; the caller owns it
}

// intact reports whether Batch has the records that the span describes.
func (c *Chunk) intact() bool {
	return c.Count <= 0 || (len(c.Batch) >= batch.HeaderSize && checksum(c.Batch) == c.Sum)
}

// Attachment returns the bytes that cross the socket outside the JSON.
func (c *Chunk) Attachment() []byte { return c.Batch }

// Attach makes Batch a buffer of n bytes, and returns it.
func (c *Chunk) Attach(n int) []byte {
	c.Batch = slices.Grow(buffers.Get().(*[chunkBytes]byte)[:0], n)[:n]
	return c.Batch
}

// Free lets a later chunk reuse the memory of Batch.
func (c *Chunk) Free() {
	if cap(c.Batch) == chunkBytes {
		buffers.Put((*[chunkBytes]byte)(c.Batch[:chunkBytes]))
	}
	c.Batch = nil
}

var buffers = sync.Pool{New: func() any { return new([chunkBytes]byte) }}

const (
	// chunkBytes limits a chunk. It is below Kafka's default max.message.bytes. A larger record is a chunk of its own.
	chunkBytes   = 1_000_000
	chunkRecords = 50_000 // keeps a journal entry below chunkBytes
)

// Local is an engine in this process.
type Local struct{ Engine *stream.Engine }

// Describe implements Source. It syncs the logs.
func (s Local) Describe(ctx context.Context, names []string) (Snapshot, error) {
	b := internals.Broker(s.Engine)
	if err := b.Transactions.CheckReadCommitted(); err != nil {
		return Snapshot{}, err
	}
	topics, err := s.Engine.Admin().Topics(ctx, slices.Compact(slices.Sorted(slices.Values(names)))...)
	if err != nil {
		return Snapshot{}, err
	}

	out := Snapshot{Queues: len(b.Queues().Queues()), Cleans: b.Cleans(), QueueTopics: s.queueTopics()}
	for _, info := range topics {
		t := Topic{Name: info.Name, ID: info.ID, Config: info.Config, Partitions: make([]Partition, info.Partitions)}
		if local := b.Catalog.TopicByID(info.ID); local != nil {
			t.FitsAge = local.FitsAge()
		}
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

// open returns a partition and its log. It goes by the topic's id, so that a new topic of the same name does not count.
func (s Local) open(id [16]byte, n int32) (*broker.Partition, *broker.LogHandle, error) {
	t := internals.Broker(s.Engine).Catalog.TopicByID(id)
	if t == nil || t.Partition(n) == nil {
		return nil, nil, fmt.Errorf("%w: it was deleted at the source", stream.ErrUnknownTopic)
	}
	p := t.Partition(n)
	l, err := p.Log()
	return p, l, err
}

func (s Local) cleaner(p *broker.Partition) (Cleaner, error) {
	point, err := p.CleanerPoint()
	return Cleaner{point, internals.Broker(s.Engine).NowMillis()}, err
}

// describe syncs one log, and returns its offsets.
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

		start, _, _ := l.Bounds()
		end := l.LastStableOffset()
		if req.From < 0 || req.From >= req.To || req.To > end {
			return nil, fmt.Errorf("%w: %d to %d, and the last stable offset is %d",
				stream.ErrOffsetOutOfRange, req.From, req.To, end)
		}

		c, err := readChunk(ctx, l, min(max(req.From, start), req.To), req.To)
		if now, _, _ := l.Bounds(); errors.Is(err, stream.ErrOffsetOutOfRange) && now > start {
			continue // retention was faster
		}
		if p.Topic().Deleted() {
			return nil, p.DeletedError()
		}
		if err == nil {
			c.Cleaner, err = s.cleaner(p)
		}
		return c, err
	}
}

// readChunk reads committed records from offset from on, until it reaches to or the chunk is full.
func readChunk(ctx context.Context, l *broker.LogHandle, from, to int64) (*Chunk, error) {
	c := &Chunk{}
	span := spanBuilder{From: from}
	var b batch.Builder
	b.Reset(c.Attach(0))
	err := l.ScanCommitted(ctx, from, to, func(r *batch.Record) bool {
		if b.Count() == chunkRecords || !b.AppendRecord(r, chunkBytes) {
			to = r.Offset
			return false
		}
		span.add(r.Offset)
		return true
	})
	if err != nil {
		return nil, err
	}

	c.Batch = b.Seal(batch.NoProducer())
	c.Span = span.finish(to, c.Batch)
	if c.Count == 0 {
		c.Free()
	}
	return c, nil
}
