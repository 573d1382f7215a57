package wire

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// keyedBatch has one record. Its key is unique if survives, and otherwise shared.
func keyedBatch(i int32, survives bool, size int) batch.Batch {
	var b batch.Builder
	b.Reset(nil)
	key := []byte("shared")
	if survives {
		key = fmt.Append(nil, i)
	}
	b.Append(time.Now().UnixMilli(), key, make([]byte, size), nil)
	return b.Seal(batch.Stamp{ProducerID: int64(i / 10), BaseSequence: i % 10})
}

func (r *rig) compact(segmentBytes string) {
	kit.Check(r.t, r.s.b.Catalog.AlterTopic("t", map[string]string{
		"cleanup.policy": "compact", "segment.bytes": segmentBytes, "min.cleanable.dirty.ratio": "0.01",
	}, nil))
}

// The batches that compaction has emptied are not sent. kafka-go panics at two in a row.
func TestFetchLeavesOutEmptyBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		r.compact("2048")
		for i := range int32(60) {
			r.put(keyedBatch(i, i == 41 || i == 43, 100), 0)
		}
		r.put(keyedBatch(60, true, 2000), 0)
		time.Sleep(time.Minute)
		for _, maxBytes := range []int32{1, 200, 1 << 20} {
			var got []int64
			for next := int64(0); next <= 60; next = got[len(got)-1] + 1 {
				req := r.fetchRequest(next, 0)
				req.MaxBytes = maxBytes
				p := r.fetched(req)[0]
				kit.Eq(t, "records of the first batch", batch.Batch(p.RecordBatches).Count(), 1)
				got = append(got, r.bases(p)...)
			}
			kit.Eq(t, "batches", got, []int64{41, 43, 59, 60})
		}
	})
}

// A fetch passes over finished records. If they reach to the log end, an empty batch takes the client there.
func TestFetchPassesOverFinishedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		ctx := t.Context()
		kit.Check(t, r.s.b.Catalog.AlterTopic("t", map[string]string{broker.DeleteFinished: "true", "segment.bytes": "2048"}, nil))
		for i := range int32(60) {
			r.put(keyedBatch(i, true, 100), 0)
		}
		q := kit.Must(r.eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		for offset := range 60 {
			job := kit.Must(q.Receive(ctx, 1))(t)
			if offset == 1 || offset == 41 {
				kit.Check(t, q.Reject(ctx, nil, job...))
			} else {
				kit.Check(t, q.Accept(ctx, job...))
			}
		}
		time.Sleep(3 * time.Minute)

		var got []int64
		for next := int64(0); next < 60; {
			req := r.fetchRequest(next, 0)
			req.MaxBytes = 1
			first := batch.Batch(r.fetched(req)[0].RecordBatches)
			if !first.Empty() {
				got = append(got, first.BaseOffset())
			}
			next = first.LastOffset() + 1
		}
		kit.Eq(t, "batches", got, []int64{1, 41})
	})
}

// Fetches miss no record and get no damage while segments are compacted, trimmed and deleted with their topic.
func TestFetchBesideCleanup(t *testing.T) {
	kit.Slow(t)
	for _, c := range []rigConfig{{}, {tcp: true, dir: t.TempDir()}} {
		c.cleanInterval, c.AckBeforeSync = time.Millisecond, true
		r := newRig(t, c)
		r.compact("65536")
		var readers sync.WaitGroup
		for range 2 {
			readers.Go(r.another().rereadUntilDeleted)
		}
		p := kit.Must(r.s.b.Catalog.Topic("t"))(t).Partitions()[0]
		for i := range int32(150) {
			r.put(keyedBatch(i, i%3 == 0, 5000), 0)
			if i%50 == 49 {
				kit.Check(t, p.DeleteRecords(t.Context(), int64(i/2)))
			}
		}
		kit.Check(t, r.s.b.Catalog.DeleteTopic("t"))
		readers.Wait()
	}
}

// rereadUntilDeleted reads partition 0 again and again. Every third offset must be there.
func (r *rig) rereadUntilDeleted() {
	var p kmsg.FetchResponseTopicPartition
	for next := int64(0); ; {
		if next >= p.HighWatermark {
			next = r.listed(listEarliest, 0).Offset
		}
		switch p = r.fetched(r.fetchRequest(next, 0))[0]; p.ErrorCode {
		case kerr.UnknownTopicOrPartition.Code:
			return
		case kerr.OffsetOutOfRange.Code:
			continue
		}
		for _, base := range r.bases(p) {
			if due := (next + 2) / 3 * 3; base < next || base > due {
				r.t.Errorf("offset %d, want one from %d to %d", base, next, due)
				return
			}
			next = base + 1
		}
	}
}
