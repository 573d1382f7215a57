package wire

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// withShareRig runs fn in a bubble. The program has created the queue "q" on the topic "t", and closed it again.
func withShareRig(t *testing.T, c stream.QueueConfig, fn func(t *testing.T, r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		kit.Check(t, r.openQueue(c).Close(t.Context()))
		fn(t, r)
	})
}

func (r *rig) openQueue(c stream.QueueConfig) stream.Queue {
	r.t.Helper()
	c.Group = "q"
	c.Topics = []string{"t"}
	return kit.Must(r.eng.NewQueue(r.t.Context(), c))(r.t)
}

func (r *rig) queueInfo() *stream.QueueInfo {
	r.t.Helper()
	return kit.Must(r.eng.Admin().Groups(r.t.Context(), "q"))(r.t)[0].Queue
}

// enqueue appends one batch of n small records to partition 0.
func (r *rig) enqueue(n int) {
	r.t.Helper()
	r.put(stampedBatch(batch.NoProducer(), 1, make([]int64, n)...), 0)
}

// enqueueJobs appends one batch to partition 0.
func (r *rig) enqueueJobs(jobs ...stream.Record) {
	r.t.Helper()
	var b batch.Builder
	b.Reset(nil)
	for _, job := range jobs {
		b.Append(time.Now().UnixMilli(), job.Key, job.Value, job.Headers)
	}
	r.put(b.Seal(batch.NoProducer()), 0)
}

// replaceTopic deletes "t" and creates it again. Workers that are made afterwards know its new id.
func (r *rig) replaceTopic() {
	r.t.Helper()
	kit.Check(r.t, r.eng.Admin().DeleteTopic(r.t.Context(), "t"))
	kit.Must(internals.Broker(r.eng).Catalog.EnsureTopic("t", 3, nil))(r.t)
	r.id = kit.Must(internals.Broker(r.eng).Catalog.Topic("t"))(r.t).ID()
}

// stallQueueChanges makes joins and other changes of queues wait for their turn until resume is called.
func (r *rig) stallQueueChanges() (resume func()) {
	r.t.Helper()
	other := kit.Must(internals.Broker(r.eng).Queues().Ensure(r.t.Context(), "other", newShareGroup()))(r.t)
	resumed := make(chan struct{})
	go func() {
		_ = other.Edit(r.t.Context(), true, func(*meta.Queue) error {
			<-resumed
			return nil
		})
	}()
	synctest.Wait()
	return func() { close(resumed) }
}

// setGroup changes settings of the group "q", each given as name=value, or as a name to delete. It returns the code.
func (r *rig) setGroup(settings ...string) int16 {
	r.t.Helper()
	edit := resourceEdit{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "q"}
	for _, s := range settings {
		name, value, isSet := strings.Cut(s, "=")
		e := settingEdit{Name: name, Value: &value}
		if !isSet {
			e.Op = kmsg.IncrementalAlterConfigOpDelete
		}
		edit.Configs = append(edit.Configs, e)
	}
	req := &kmsg.IncrementalAlterConfigsRequest{Version: 1, Resources: []resourceEdit{edit}}
	return call[*kmsg.IncrementalAlterConfigsResponse](r.rawClient, req).Resources[0].ErrorCode
}

// groupSettings returns the settings of the group "q" that are not defaults, as name=value.
func (r *rig) groupSettings() (set []string) {
	r.t.Helper()
	req := &kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "q"},
	}}
	for _, e := range call[*kmsg.DescribeConfigsResponse](r.rawClient, req).Resources[0].Configs {
		if e.Source == kmsg.ConfigSourceGroupConfig {
			set = append(set, e.Name+"="+*e.Value)
		}
	}
	return set
}

// shareWorker is a member of the group "q", with a connection of its own. It fetches partition 0 of "t".
type shareWorker struct {
	*rig
	name               string
	epoch, memberEpoch int32
}

func (r *rig) worker(name string) *shareWorker { return &shareWorker{rig: r.another(), name: name} }

func (w *shareWorker) beat(topics ...string) *kmsg.ShareGroupHeartbeatResponse {
	w.t.Helper()
	resp := call[*kmsg.ShareGroupHeartbeatResponse](w.rawClient, &kmsg.ShareGroupHeartbeatRequest{
		Version: 1, GroupID: "q", MemberID: w.name, MemberEpoch: w.memberEpoch, SubscribedTopicNames: topics,
	})
	w.memberEpoch = max(resp.MemberEpoch, 0)
	return resp
}

func (w *shareWorker) join() *shareWorker {
	w.t.Helper()
	kit.Eq(w.t, "code of the join", w.beat("t").ErrorCode, 0)
	return w
}

// request returns the session's next fetch, which does not wait.
func (w *shareWorker) request(jobs int32) *kmsg.ShareFetchRequest {
	w.epoch++
	return &kmsg.ShareFetchRequest{
		Version: 2, GroupID: new("q"), MemberID: &w.name, ShareSessionEpoch: w.epoch - 1, MaxRecords: jobs,
		MaxBytes: math.MaxInt32,
		Topics: []kmsg.ShareFetchRequestTopic{
			{TopicID: w.id, Partitions: make([]kmsg.ShareFetchRequestTopicPartition, 1)},
		},
	}
}

// take returns the jobs of a fetch as "first-last#attempt", separated by blanks.
func (w *shareWorker) take(jobs int32) string {
	w.t.Helper()
	return w.acquired(call[*kmsg.ShareFetchResponse](w.rawClient, w.request(jobs)))
}

func (w *shareWorker) acquired(resp *kmsg.ShareFetchResponse) string {
	w.t.Helper()
	kit.Eq(w.t, "code of ShareFetch", resp.ErrorCode, 0)
	var ranges []string
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			for _, a := range p.AcquiredRecords {
				ranges = append(ranges, fmt.Sprintf("%d-%d#%d", a.FirstOffset, a.LastOffset, a.DeliveryCount))
			}
		}
	}
	return strings.Join(ranges, " ")
}

func (w *shareWorker) ackRequest(first, last int64, kinds ...int8) *kmsg.ShareAcknowledgeRequest {
	w.epoch++
	p := kmsg.ShareAcknowledgeRequestTopicPartition{
		AcknowledgementBatches: []ackBatch{{FirstOffset: first, LastOffset: last, AcknowledgeTypes: kinds}},
	}
	return &kmsg.ShareAcknowledgeRequest{
		Version: 2, GroupID: new("q"), MemberID: &w.name, ShareSessionEpoch: w.epoch - 1, IsRenewAck: true,
		Topics: []kmsg.ShareAcknowledgeRequestTopic{
			{TopicID: w.id, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{p}},
		},
	}
}

// ack returns the code of the request, or else that of the partition.
func (w *shareWorker) ack(first, last int64, kinds ...int8) int16 {
	w.t.Helper()
	resp := call[*kmsg.ShareAcknowledgeResponse](w.rawClient, w.ackRequest(first, last, kinds...))
	if resp.ErrorCode != 0 {
		return resp.ErrorCode
	}
	return resp.Topics[0].Partitions[0].ErrorCode
}

func (w *shareWorker) closeSession() {
	w.t.Helper()
	req := &kmsg.ShareAcknowledgeRequest{
		Version: 2, GroupID: new("q"), MemberID: &w.name, ShareSessionEpoch: closingEpoch,
	}
	kit.Eq(w.t, "code of the close", call[*kmsg.ShareAcknowledgeResponse](w.rawClient, req).ErrorCode, 0)
	w.epoch = openingEpoch
}

// crash ends the connection, and waits until the server has noticed.
func (w *shareWorker) crash() {
	_ = w.Close()
	synctest.Wait()
}
