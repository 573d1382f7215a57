package cluster_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// bookmarking has a topic t with one partition. Its engine is replaced by a crash.
type bookmarking struct {
	*testing.T
	eng    *stream.Engine
	remote stream.Client // nil if the consumers are the engine's
}

var bookmarked = tp("t", 0)

// withBookmarks runs fn with the engine's consumers, and with a cluster's.
func withBookmarks(t *testing.T, config stream.TopicConfig, fn func(b *bookmarking)) {
	for _, name := range []string{"engine", "cluster"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := streamtest.Kafka(t)
				b := &bookmarking{T: t, eng: server.Engine}
				if name == "cluster" {
					b.remote = connect(t, []string{server.Addr}, cluster.Options{Dial: server.Dial})
				}
				kit.Check(t, b.eng.Admin().CreateTopic(t.Context(), "t", config))
				fn(b)
			})
		})
	}
}

func (b *bookmarking) consumer() stream.Consumer {
	var client stream.Client = b.eng
	if b.remote != nil {
		client = b.remote
	}
	return newConsumer(b, client, stream.ConsumerConfig{Topics: []string{"t"}})
}

// read returns a consumer that has read n records from the start, and the bookmarks of those.
func (b *bookmarking) read(n int) (c stream.Consumer, marks []string) {
	c = b.consumer()
	kit.Check(b, c.SeekToBookmark(b.Context(), bookmarked, ""))
	for _, r := range gather(b, c, n) {
		marks = append(marks, c.Bookmark(r))
	}
	return c, marks
}

// wantNext continues at a bookmark, and checks the offset of the next record.
func (b *bookmarking) wantNext(mark string, offset int64) {
	b.Helper()
	c := b.consumer()
	kit.Check(b, c.SeekToBookmark(b.Context(), bookmarked, mark))
	kit.Eq(b, "the offset after "+mark, kit.Must(c.Poll(b.Context(), 1))(b)[0].Offset, offset)
}

func (b *bookmarking) wantLost(err error, offset, from int64) {
	b.Helper()
	kit.Is(b, err, stream.ErrOffsetOutOfRange)
	lost, _ := errors.AsType[*stream.LostError](err)
	kit.Eq(b, "error", lost, &stream.LostError{TopicPartition: bookmarked, Offset: offset, From: from})
}

// nextError polls until an error other than that of a deleted topic, and wants no record before it.
func (b *bookmarking) nextError(c stream.Consumer) error {
	for range 1000 {
		records, err := c.Poll(b.Context(), 1)
		kit.Eq(b, "records", len(records), 0)
		if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
			return err
		}
	}
	return nil
}

func (b *bookmarking) produceUnsynced(n int) {
	p := newProducer(b, b.eng, stream.ProducerConfig{Acks: stream.AcksWritten})
	for range n {
		kit.Must(p.ProduceSync(b.Context(), &stream.Record{Topic: "t"}))(b)
	}
}

// A lost record gives an error that says where the logs part: before the log has grown back, after that, and after retention has removed
// the records in its place. The bookmarks of the records that have survived still work.
func TestBookmarkOfALostRecord(t *testing.T) {
	withBookmarks(t, stream.TopicConfig{}, func(b *bookmarking) {
		ctx := b.Context()
		fill(b, b.eng, bookmarked, 0, 3)
		b.produceUnsynced(3)
		_, marks := b.read(6)
		b.eng = streamtest.PowerCut(b, b.eng)
		b.wantLost(b.consumer().SeekToBookmark(ctx, bookmarked, marks[5]), 6, 3)

		fill(b, b.eng, bookmarked, 3, 10)
		b.eng = streamtest.Restart(b, b.eng)
		c := b.consumer()
		kit.Check(b, c.Seek(bookmarked, 1))
		b.wantLost(c.SeekToBookmark(ctx, bookmarked, marks[3]), 4, 3)
		kit.Eq(b, "position after the error", kit.Must(c.Position(bookmarked))(b), 1)
		b.wantNext(marks[2], 3)
		b.wantNext("6", 6)

		kit.Check(b, b.eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{bookmarked: 6}))
		b.wantLost(c.SeekToBookmark(ctx, bookmarked, marks[5]), 6, 3)
	})
}

// Retention, compaction and a crash that loses nothing are no loss.
func TestBookmarkOfARemovedRecord(t *testing.T) {
	withBookmarks(t, stream.TopicConfig{Config: map[string]string{"cleanup.policy": "compact,delete"}}, func(b *bookmarking) {
		for _, key := range []string{"a", "b", "c", "b", "d"} {
			streamtest.ProduceRecords(b, b.eng, "t", stream.Record{Key: []byte(key), Value: []byte(key)})
			time.Sleep(time.Second)
		}
		_, marks := b.read(5)
		kit.Must(b.eng.Compact(b.Context(), "t"))(b)
		b.eng = streamtest.PowerCut(b, b.eng)
		streamtest.ProduceRecords(b, b.eng, "t", stream.Record{Key: []byte("e"), Value: []byte("e")})
		b.wantNext(marks[0], 2)
		b.wantNext(marks[1], 2)
		kit.Check(b, b.eng.Admin().DeleteRecords(b.Context(), map[stream.TopicPartition]int64{bookmarked: 5}))
		b.wantNext(marks[4], 5)
	})
}

// A consumer with a bookmark stops at a loss, whatever its reset policy, until the program seeks.
func TestBookmarkStopsARunningConsumer(t *testing.T) {
	withBookmarks(t, stream.TopicConfig{}, func(b *bookmarking) {
		fill(b, b.eng, bookmarked, 0, 3)
		b.produceUnsynced(3)
		c, _ := b.read(6)
		streamtest.FailNextSync(b, b.eng, "t")
		time.Sleep(time.Minute)
		fill(b, b.eng, bookmarked, 3, 10)
		for range 2 {
			b.wantLost(b.nextError(c), 6, 3)
			c.Resume(bookmarked)
		}
		kit.Check(b, c.Seek(bookmarked, 3))
		kit.Eq(b, "values", values(gather(b, c, 7)), numbers(3, 10))
	})
}

// A topic that is created again has lost all records, although it has the same ones, with the same times and epochs.
func TestBookmarkOfADeletedTopic(t *testing.T) {
	withBookmarks(t, stream.TopicConfig{}, func(b *bookmarking) {
		record := stream.Record{Timestamp: time.Now()}
		streamtest.ProduceRecords(b, b.eng, "t", record)
		running, marks := b.read(1)
		kit.Check(b, b.eng.Admin().DeleteTopic(b.Context(), "t"))
		streamtest.ProduceRecords(b, b.eng, "t", record, record)
		b.wantLost(b.consumer().SeekToBookmark(b.Context(), bookmarked, marks[0]), 1, 0)
		b.wantLost(b.nextError(running), 1, 0)
	})
}

// Kafka's own leader changes lose nothing, and a bookmark passes them.
func TestBookmarkOnKafka(t *testing.T) {
	onThreeEpochs(t, func(t *testing.T, _ *kfake.Cluster, c stream.Client, rs []stream.Record) {
		co := newConsumer(t, c, stream.ConsumerConfig{})
		kit.Check(t, co.Assign(bookmarked))
		for i, r := range rs[:len(rs)-1] {
			kit.Check(t, co.SeekToBookmark(t.Context(), bookmarked, co.Bookmark(r)))
			kit.Eq(t, "the next offset", kit.Must(co.Poll(t.Context(), 1))(t)[0].Offset, rs[i+1].Offset)
		}
		kit.Is(t, co.SeekToBookmark(t.Context(), tp("t", 9), ""), stream.ErrNotAssigned)
	})
}
