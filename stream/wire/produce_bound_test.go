package wire

import (
	"slices"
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

// withBound runs fn in virtual time, with a topic whose partitions are full after one batch.
func withBound(t *testing.T, fn func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		kit.Check(t, r.s.b.Catalog.AlterTopic("t", map[string]string{broker.MaxBacklogBytes: "1"}, nil))
		fn(r)
	})
}

// producerBatches returns a function that makes the batches of a new idempotent producer, with one record each.
func (r *rig) producerBatches() func(sequence int32) *kmsg.ProduceRequest {
	id := call[*kmsg.InitProducerIDResponse](r.rawClient, &kmsg.InitProducerIDRequest{Version: 2})
	return func(sequence int32) *kmsg.ProduceRequest {
		stamp := batch.Stamp{ProducerID: id.ProducerID, ProducerEpoch: id.ProducerEpoch, BaseSequence: sequence}
		return r.produceRequest(stampedBatch(stamp, 10, 1), 0)
	}
}

func (r *rig) commitOffset(offset int64) {
	kit.Check(r.t, r.eng.Admin().SetOffsets(r.t.Context(), "g", stream.Offsets{{Topic: "t"}: {Offset: offset}}))
}

// A full partition refuses a new batch at once, with the code of a full disk. It still answers the repeat of a stored one (C6).
func TestDuplicateAtTheBound(t *testing.T) {
	withBound(t, func(r *rig) {
		sequence := r.producerBatches()
		kit.Eq(r.t, "code of the first batch", r.produced(sequence(0)).ErrorCode, 0)
		refusal := r.produced(sequence(1))
		kit.Eq(r.t, "code at the bound", refusal.ErrorCode, kerr.KafkaStorageError.Code)
		kit.Contains(r.t, *refusal.ErrorMessage, "t-0 is full", "MaxBacklogBytes")
		repeat := r.produced(sequence(0))
		kit.Eq(r.t, "code and offset of the repeat", []int64{int64(repeat.ErrorCode), repeat.BaseOffset}, []int64{0, 0})
		kit.Eq(r.t, "code behind the refusal", r.produced(sequence(2)).ErrorCode, kerr.OutOfOrderSequenceNumber.Code)

		r.commitOffset(1)
		kit.Eq(r.t, "offset of the retry", r.produced(sequence(1)).BaseOffset, 1)
		kit.Eq(r.t, "refused", r.eng.Metrics().ByTopic["t"].Refused, 1)
	})
}

// Room that appears between two requests in flight must not let a producer's second batch overtake its first.
func TestRefusedFirstBatchIsNotOvertaken(t *testing.T) {
	withBound(t, func(r *rig) {
		r.put(sizedBatch(10), 0)
		sequence := r.producerBatches()
		kit.Eq(r.t, "code of the first batch", r.produced(sequence(0)).ErrorCode, kerr.KafkaStorageError.Code)
		r.commitOffset(1)
		kit.Eq(r.t, "code of the second batch", r.produced(sequence(1)).ErrorCode, kerr.OutOfOrderSequenceNumber.Code)
		kit.Eq(r.t, "offset of the first batch", r.produced(sequence(0)).BaseOffset, 1)
		r.commitOffset(2)
		kit.Eq(r.t, "offset of the second batch", r.produced(sequence(1)).BaseOffset, 2)
	})
}

// A group without an offset starts at the end that its client asks for, which may be a whole bound after it has joined (C8).
func TestGroupStartsWhereItsClientAsks(t *testing.T) {
	withBound(t, func(r *rig) {
		isFull := func() bool { return r.produced(r.produceRequest(sizedBatch(10), 0)).ErrorCode != 0 }
		askForEnd := func() {
			partitions := []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: listLatest, CurrentLeaderEpoch: -1}}
			call[kmsg.Response](r.rawClient, &kmsg.ListOffsetsRequest{
				Version: 4, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: partitions}},
			})
		}
		kit.Check(r.t, r.eng.Admin().SetOffsets(r.t.Context(), "new", stream.Offsets{{Topic: "t", Partition: 1}: {}}))
		r.put(sizedBatch(10), 0)
		r.commitOffset(1)
		kit.Advance(time.Minute)
		call[kmsg.Response](r.rawClient, &kmsg.OffsetFetchRequest{
			Version: 5, Group: "new", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0}}},
		})
		kit.Eq(r.t, "is full before the group has started", isFull(), true)
		askForEnd()
		kit.Eq(r.t, "is full after it has started", isFull(), false)

		r.commitOffset(2)
		kit.Advance(time.Minute)
		askForEnd()
		kit.Eq(r.t, "is full after a later look at the end", isFull(), true)
	})
}

// Only a topic with a bound shows the setting, so that the settings of any other can be copied to a server without it.
func TestBoundIsShownOnlyIfSet(t *testing.T) {
	isBound := func(e configEntry) bool { return e.Name == broker.MaxBacklogBytes }
	kit.Eq(t, "without a bound", slices.ContainsFunc(topicEntries(broker.TopicSpec{}), isBound), false)
	bounded := broker.TopicSpec{Config: map[string]string{broker.MaxBacklogBytes: "1"}}
	kit.Eq(t, "with a bound", slices.ContainsFunc(topicEntries(bounded), isBound), true)
}

// A client with acks=0 hears nothing of a refusal, so the server counts and logs it. The connection stays open for other partitions.
func TestDroppedRecordsAreCounted(t *testing.T) {
	withBound(t, func(r *rig) {
		r.put(sizedBatch(10), 0)
		req := r.produceRequest(stampedBatch(batch.NoProducer(), 10, 1, 2, 3), 0)
		req.Acks = 0
		for range 100 {
			r.send(req)
			r.received++
		}
		r.put(sizedBatch(10), 1)
		kit.Eq(r.t, "dropped", r.eng.Metrics().ByTopic["t"].Dropped, 300)
		if lines := r.logged.Count("dropped records of a producer with acks=0"); lines == 0 || lines > 20 {
			r.t.Errorf("%d warnings for 100 requests", lines)
		}
	})
}
