package wire

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A batch with acks=all is behind the high watermark until its sync, for Fetch and for ListOffsets. Other batches are not. (B5)
func TestKafkaClientsSeeABatchWithItsSync(t *testing.T) {
	for _, ackBeforeSync := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, rigConfig{AckBeforeSync: ackBeforeSync})
			syncEnds := time.Now().Add(time.Second)
			internals.Broker(r.eng).Injection.SetSyncFault(func(context.Context, stream.TopicPartition) error {
				time.Sleep(time.Until(syncEnds))
				return nil
			})
			written := r.produceRequest(sizedBatch(10), 0)
			written.Acks = 1
			r.produced(written)
			writer, synced := r.another(), r.produceRequest(sizedBatch(10), 0)
			writer.send(synced)
			synctest.Wait()
			kit.Eq(t, "offset of the batch behind it", r.produced(written).BaseOffset, 2)

			visible, wait := []int64{0}, time.Second
			if ackBeforeSync {
				visible, wait = []int64{0, 1, 2}, 0
			}
			for isolation := range int8(2) {
				fetch := r.fetchRequest(0, 0)
				fetch.IsolationLevel = isolation
				got, end := r.fetched(fetch)[0], int64(len(visible))
				kit.Eq(t, "batches", r.bases(got), visible)
				kit.Eq(t, "high watermark and last stable offset", []int64{got.HighWatermark, got.LastStableOffset}, []int64{end, end})
				list := &kmsg.ListOffsetsRequest{Version: 7, IsolationLevel: isolation, Topics: []kmsg.ListOffsetsRequestTopic{{
					Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: listLatest}},
				}}}
				kit.Eq(t, "latest offset", call[*kmsg.ListOffsetsResponse](r.rawClient, list).Topics[0].Partitions[0].Offset, end)
			}
			kit.Eq(t, "code of a fetch at the log end", r.fetched(r.fetchRequest(3, 0))[0].ErrorCode, 0)

			longPoll, began := r.fetchRequest(1, 0), time.Now()
			longPoll.MaxWaitMillis = 5000
			kit.Eq(t, "batches of a long poll", r.bases(r.fetched(longPoll)[0]), []int64{1, 2})
			kit.Eq(t, "its wait", time.Since(began), wait)
			writer.receive(synced)
		})
	}
}
