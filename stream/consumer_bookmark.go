package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// LostError says that a partition has lost records that were read, so that their offsets may belong to other records now. The causes
// are a restore, a lost machine or replica, a power cut after weak Acks, and a topic that was created again. It matches
// ErrOffsetOutOfRange. See Consumer.SeekToBookmark. Its fields and methods are:
//
//	type LostError struct {
//		TopicPartition
//		Offset int64 // the position after the last record that was read
//		From   int64 // where the logs part: the records that were read from there on are lost; -1 if it is not known
//	}
//
//	func (e *LostError) Error() string
//	func (e *LostError) Unwrap() error // ErrOffsetOutOfRange
type LostError = kafka.LostError

func (pc *partitionConsumer) logName() client.LogName {
	return client.NameLog(pc.p.Topic().ID(), pc.tp.Partition)
}

func (c *consumer) Bookmark(r Record) string {
	b := client.Bookmark{Next: r.Offset + 1, Record: client.RecordStamp{Epoch: r.LeaderEpoch, Millis: kafka.Millis(r.Timestamp)}}
	c.mu.Lock()
	defer c.mu.Unlock()
	if pc := c.mu.byTP[TopicPartition{Topic: r.Topic, Partition: r.Partition}]; pc != nil {
		b.Log = pc.logName()
		c.mu.bookmarks.Note(pc.tp, b)
	}
	return b.String()
}

func (c *consumer) SeekToBookmark(ctx context.Context, tp TopicPartition, bookmark string) error {
	if err := usercode.OrBackground(ctx).Err(); err != nil {
		return err
	}
	b, err := client.ParseBookmark(bookmark)
	if err != nil {
		return err
	}
	if err := c.lockIfOpen(); err != nil {
		return err
	}
	defer c.mu.Unlock()
	pc, err := c.assignedPartition(tp)
	if err != nil {
		return err
	}
	handle, err := pc.p.Log()
	if err != nil {
		return err
	}
	err = b.Check(client.BookmarkedLog{
		TopicPartition: tp, Name: pc.logName(), EpochEnd: handle.EpochEnd,
		StampAt: func(offset int64) (stamp client.RecordStamp, ok bool, err error) {
			found, ok, err := handle.RecordAt(offset)
			return client.RecordStamp{Epoch: found.LeaderEpoch, Millis: found.Timestamp}, ok, err
		},
	})
	if err != nil {
		return err
	}

	if c.c.Borrow {
		pc.retainCursor()
	}
	c.seek(pc, b.Next)
	c.useLogHandle(pc, handle) // so that a poll notices a loss since the check
	b.Log = pc.logName()
	c.mu.bookmarks.Note(tp, b)
	c.waiter.Wake()
	return nil
}
