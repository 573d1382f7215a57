package cluster

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

func (pc *partitionConsumer) logName() client.LogName {
	return client.NameLog(pc.topicID, pc.tp.Partition)
}

func (c *consumer) Bookmark(r stream.Record) string {
	b := client.Bookmark{Next: r.Offset + 1, Record: client.RecordStamp{Epoch: r.LeaderEpoch, Millis: kafka.Millis(r.Timestamp)}}
	c.mu.Lock()
	defer c.mu.Unlock()
	if pc := c.mu.partitions[partition(r.Topic, r.Partition)]; pc != nil {
		b.Log = pc.logName()
		c.mu.bookmarks.Note(pc.tp, b)
	}
	return b.String()
}

func (c *consumer) SeekToBookmark(ctx context.Context, tp stream.TopicPartition, bookmark string) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	b, err := client.ParseBookmark(bookmark)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkAssigned(tp); err != nil {
		return err
	}
	pc := c.mu.partitions[tp]
	log := client.BookmarkedLog{
		TopicPartition: tp, Name: pc.logName(),
		EpochEnd: func(epoch int32) (int64, error) { return c.conn.epochEnd(ctx, tp, epoch) },
		StampAt:  func(offset int64) (client.RecordStamp, bool, error) { return c.client.stampAt(ctx, tp, offset) },
	}
	c.unlocked(func() { err = b.Check(log) })
	if err != nil {
		return err
	}
	if err := c.checkAssigned(tp); err != nil {
		return err
	}

	pc = c.mu.partitions[tp]
	c.moveTo(pc, b.Next, false)
	pc.isSought = true
	if !b.IsBare { // so that a fetch notices a loss since the check
		pc.epoch = b.Record.Epoch
		pc.nextEpoch = b.Record.Epoch
	}
	b.Log = log.Name
	c.mu.bookmarks.Note(tp, b)
	return nil
}

// epochEnd returns the offset after the last record of a leader epoch, or -1 if the leader cannot tell.
func (c *conn) epochEnd(ctx context.Context, tp stream.TopicPartition, epoch int32) (offset int64, err error) {
	err = c.retry(ctx, func(ctx context.Context) error {
		m, err := c.lookup(ctx, tp)
		if err != nil {
			return err
		}
		if m.lacksLeader(tp) {
			return errNoLeader(tp)
		}
		query := epochQuery{epoch: epoch, leaderEpoch: m[tp.Topic].epochs[tp.Partition]}
		end := readEpochEnds(ctx, c.Broker(int(m.leader(tp))), map[stream.TopicPartition]epochQuery{tp: query})[tp]
		offset = end.offset
		return end.err
	})
	if errors.Is(err, kafka.ErrUnsupported) {
		return -1, nil
	}
	return offset, err
}

// stampAt reads the record at an offset. ok is false if there is none, or if it is damaged.
func (c *clusterClient) stampAt(ctx context.Context, tp stream.TopicPartition, offset int64) (stamp client.RecordStamp, ok bool, err error) {
	err = c.scan(ctx, tp, offset, offset+1, fetchOptions{maxBytes: 16 << 10}, func(r *kgo.Record) bool {
		stamp = client.RecordStamp{Epoch: r.LeaderEpoch, Millis: kafka.Millis(r.Timestamp)}
		ok = true
		return false
	})
	if isAny(err, kafka.ErrOffsetOutOfRange, kafka.ErrCorrupt) {
		err = nil
	}
	return stamp, ok, err
}
