package wire

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func (r *rig) listed(timestamp int64, isolation int8) kmsg.ListOffsetsResponseTopicPartition {
	r.t.Helper()
	ps := []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: timestamp}}
	return call[*kmsg.ListOffsetsResponse](r.rawClient, &kmsg.ListOffsetsRequest{
		Version: 10, IsolationLevel: isolation, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: ps}},
	}).Topics[0].Partitions[0]
}

// ListOffsets finds records, not batches, also where timestamps fall.
func TestListOffsets(t *testing.T) {
	r := newRig(t, rigConfig{})
	kit.Eq(t, "newest of none", r.listed(listMaxTimestamp, 0).Offset, -1)
	r.put(stampedBatch(batch.NoProducer(), 1, 10, 30, 20), 0)
	r.put(stampedBatch(batch.NoProducer(), 1, 49, 50, 50, 5), 0)
	for ts, want := range map[int64][2]int64{
		listEarliest: {0, -1}, listLatest: {7, -1}, listMaxTimestamp: {4, 50}, 0: {0, 10}, 20: {1, 30}, 51: {-1, -1},
	} {
		got := r.listed(ts, 0)
		kit.Eq(t, fmt.Sprint("at ", ts), [2]int64{got.Offset, got.Timestamp}, want)
	}
}

// A consumer that has read records that a power cut took is fenced, and learns where its epoch ends (A5).
func TestLeaderEpochShowsLostRecords(t *testing.T) { synctest.Test(t, leaderEpochShowsLostRecords) }

func leaderEpochShowsLostRecords(t *testing.T) {
	sim := vfs.NewSim(1)
	r := newRig(t, rigConfig{sim: sim})
	old := r.s.b.Epoch()
	for range 2 {
		req := r.produceRequest(sizedBatch(1), 0)
		r.produced(req)
		synctest.Wait() // the sync after a recovery must not save the next record
		req.Acks = 1
		r.produced(req)
		sim = sim.Cut(vfs.Cut{})
		r = newRig(t, rigConfig{sim: sim})
	}
	r.put(sizedBatch(1), 0)
	req := r.fetchRequest(2, 0)
	req.Topics[0].Partitions[0].CurrentLeaderEpoch = old
	kit.Eq(t, "code", r.fetched(req)[0].ErrorCode, kerr.FencedLeaderEpoch.Code)
	kit.Eq(t, "first epoch", r.listed(listEarliest, 0).LeaderEpoch, old)
	for i, want := range []int64{1, 2, 3, -1} {
		ps := []kmsg.OffsetForLeaderEpochRequestTopicPartition{{CurrentLeaderEpoch: old + 2, LeaderEpoch: old + int32(i)}}
		resp := call[*kmsg.OffsetForLeaderEpochResponse](r.rawClient, &kmsg.OffsetForLeaderEpochRequest{
			Version: 4, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: "t", Partitions: ps}},
		})
		kit.Eq(t, "end of the epoch", resp.Topics[0].Partitions[0].EndOffset, want)
	}
}
