package cluster

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// partitionFetchBytes limits what one fetch reads of a partition (max.partition.fetch.bytes).
const partitionFetchBytes = 1 << 20

// fetchOptions are the settings of one Fetch request.
type fetchOptions struct {
	isCommittedOnly    bool
	markers            bool // return transaction markers too
	wait               time.Duration
	minBytes, maxBytes int32
	session            *fetchSession // nil: none
}

// partitionFetch is one partition's part of a fetch.
type partitionFetch struct {
	tp      stream.TopicPartition
	topicID [16]byte
	offset  int64 // the response moves it past what was read
	records []*kgo.Record
	err     error

	highWatermark int64 // of the last response without an error
	stableOffset  int64 // of that response
	cutBatchBytes int   // the size of the batch in which that response was cut off, or 0
	readBytes     int64 // the size of the batches that were decoded
	bound         int64 // the topic's MaxBacklogBytes, if a Runnel server has sent records

	leaderEpoch int32 // the fetch fails if the leader has another; -1: any
	batchEpoch  int32 // of the batch before offset, or -1; the response moves it too
	newLeader   bool  // this leader has not served offset yet
	logStart    int64 // set by confirmOutOfRange
}

// partitionBytes returns a partition's limit in a request of at most total bytes. Kafka fills the limit with the start of a further
// batch, which the next response repeats. That can waste half of a slow link, so the limit is rounded to whole batches if their size is
// not 0.
func partitionBytes(total int32, batchBytes int) int32 {
	if batchBytes == 0 {
		return partitionFetchBytes
	}
	batches := max(int(min(total, partitionFetchBytes))/batchBytes, 1)
	whole := min(batches*batchBytes, partitionFetchBytes)
	margin := whole / 32 // batches differ a little
	return int32(min(whole+margin, partitionFetchBytes))
}

// fetch sends one Fetch request to a leader, and stores the results in parts. On a slow link it asks for less than o.maxBytes.
func (c *clusterClient) fetch(ctx context.Context, conn *conn, leader int32, o fetchOptions, parts ...*partitionFetch) {
	linkBytes := int32(c.links.to(leader).down.Limit())
	req := kmsg.NewPtrFetchRequest()
	req.IsolationLevel = isolationLevel(o.isCommittedOnly)
	req.SessionEpoch = -1
	req.MaxWaitMillis = millis(o.wait)
	req.MinBytes = o.minBytes
	req.MaxBytes = min(o.maxBytes, max(linkBytes, o.minBytes))
	batchBytes := map[string]int{} // by topic
	for _, f := range parts {
		batchBytes[f.tp.Topic] = max(batchBytes[f.tp.Topic], f.cutBatchBytes)
	}
	names := map[[16]byte]string{}
	index := map[stream.TopicPartition]*partitionFetch{}
	for _, f := range parts {
		names[f.topicID] = f.tp.Topic
		index[f.tp] = f
		i := slices.IndexFunc(req.Topics, func(t kmsg.FetchRequestTopic) bool { return t.Topic == f.tp.Topic })
		if i < 0 {
			i = len(req.Topics)
			req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: f.tp.Topic, TopicID: f.topicID})
		}
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = f.tp.Partition
		p.FetchOffset = f.offset
		p.CurrentLeaderEpoch = f.leaderEpoch
		p.PartitionMaxBytes = max(partitionBytes(req.MaxBytes, batchBytes[f.tp.Topic]), o.minBytes)
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}

	resp, err := sendFetch(ctx, conn.Broker(int(leader)), req, o.session)

	// If the request has failed, every partition gets its error. A partition that the response leaves out has no records.
	for _, f := range parts {
		f.records = nil
		f.err = err
	}
	if err != nil {
		return
	}

	// Newer versions of the response name topics only by id.
	answers := map[*partitionFetch]*kmsg.FetchResponseTopicPartition{}
	for _, t := range resp.Topics {
		if t.Topic == "" {
			t.Topic = names[t.TopicID]
		}
		for i := range t.Partitions {
			answers[index[partition(t.Topic, t.Partitions[i].Partition)]] = &t.Partitions[i]
		}
	}

	// All partitions share one budget of decoded bytes. They use it in the caller's order, since the order within a fetch session
	// may never change.
	room := decodeFactor * int64(o.maxBytes)
	for _, f := range parts {
		if p := answers[f]; p != nil {
			c.decode(f, p, o, &room)
		}
	}
}

// sendFetch sends a request that lists all partitions, in a session unless that is nil.
func sendFetch(
	ctx context.Context, leader kmsg.Requestor, req *kmsg.FetchRequest, session *fetchSession,
) (*kmsg.FetchResponse, error) {
	if session != nil {
		session.shorten(req)
	}
	resp, err := req.RequestWith(ctx, leader)
	if err = requestError(err); err == nil {
		err = codeError(resp.ErrorCode, "fetch", nil)
	}
	if session != nil {
		session.advance(resp, err)
	}
	return resp, err
}

// decodeFactor limits the decoded size of a response, as a multiple of the request's byte limit. Compression and empty headers
// could otherwise make it thousands of times larger. Records beyond the limit are fetched again.
const decodeFactor = 4

// decode reads a partition's batches while there is room, in bytes of decoded records. Damage is reported only once the
// records before it have been read.
func (c *clusterClient) decode(f *partitionFetch, p *kmsg.FetchResponseTopicPartition, o fetchOptions, room *int64) {
	if f.err = codeError(p.ErrorCode, f.tp, nil); f.err != nil {
		return
	}
	f.highWatermark = p.HighWatermark
	f.stableOffset = p.LastStableOffset
	p.UnknownTags.Each(func(tag uint32, value []byte) {
		if tag == bound.Tag {
			f.bound = bound.DecodeLimit(value)
		}
	})
	if len(p.RecordBatches) > 0 {
		f.cutBatchBytes = cutBatchBytes(p.RecordBatches)
	}
	opts := kgo.ProcessFetchPartitionOpts{Topic: f.tp.Topic, Partition: f.tp.Partition, KeepControlRecords: o.markers}
	if o.isCommittedOnly {
		opts.IsolationLevel = kgo.ReadCommitted()
	}

	for piece := range pieces(p) {
		if *room <= 0 {
			return
		}
		opts.Offset = f.offset
		got, next := c.readBatches(opts, piece)
		f.records = append(f.records, got.Records...)
		if got.Err != nil && len(f.records) == 0 {
			f.err = fmt.Errorf("%w: %w", kafka.ErrCorrupt, got.Err)
			return
		}

		// The next fetch starts at the damage, and then reports it.
		if got.Err != nil {
			last := f.records[len(f.records)-1]
			f.offset = last.Offset + 1
			f.batchEpoch = last.LeaderEpoch
			return
		}
		if next > f.offset {
			f.batchEpoch = lastEpoch(piece.RecordBatches)
		}
		f.offset = next
		f.readBytes += int64(len(piece.RecordBatches))
		for _, r := range got.Records {
			*room -= int64(recordSize(r))
		}
	}
}

// readBatches returns the records of a response, and the offset after them. franz-go converts timestamps through int64
// nanoseconds, so batches that reach beyond the year 2262 are read a second time.
func (c *clusterClient) readBatches(
	opts kgo.ProcessFetchPartitionOpts, p *kmsg.FetchResponseTopicPartition,
) (kgo.FetchPartition, int64) {
	got, next := kgo.ProcessFetchPartition(opts, p, c.decompressor, nil)
	for rest, rs := p.RecordBatches, got.Records; ; {
		size, err := batch.Peek(rest)
		if err != nil || size > len(rest) {
			return got, next
		}
		if b := batch.Batch(rest[:size]); b.MaxTimestamp() > math.MaxInt64/int64(time.Millisecond) {
			rs = restoreTimestamps(b, rs)
		}
		rest = rest[size:]
	}
}

// restoreTimestamps copies the timestamps of b to its records among rs, and returns the later ones.
func restoreTimestamps(b batch.Batch, rs []*kgo.Record) []*kgo.Record {
	plain, err := new(batch.Decompressor).Decompress(b, new([]byte), 1<<30)
	if err != nil {
		return rs // franz-go has reported it
	}
	var r batch.Record
	for it := plain.Iter(); it.Next(&r); {
		for ; len(rs) > 0 && rs[0].Offset <= r.Offset; rs = rs[1:] {
			if rs[0].Offset == r.Offset {
				rs[0].Timestamp = time.UnixMilli(r.Timestamp)
			}
		}
	}
	return rs
}

// decompressor replaces franz-go's zstd decoder, whose finalizer crashes a test that used it in a synctest bubble.
type decompressor struct {
	others kgo.Decompressor
	zstd   sync.Pool
}

// Decompress implements kgo.Decompressor. A concurrency of 1 keeps the decoder from starting goroutines.
func (d *decompressor) Decompress(src []byte, codec kgo.CompressionCodecType) (_ []byte, err error) {
	if codec != kgo.CodecZstd {
		return d.others.Decompress(src, codec)
	}
	z, ok := d.zstd.Get().(*zstd.Decoder)
	if !ok {
		if z, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(1<<30)); err != nil {
			return nil, err
		}
	}
	defer d.zstd.Put(z)
	return z.DecodeAll(src, nil)
}

// isolationLevel returns the number by which Kafka's requests ask for committed records, or for all.
func isolationLevel(isCommittedOnly bool) int8 {
	if isCommittedOnly {
		return 1
	}
	return 0
}
