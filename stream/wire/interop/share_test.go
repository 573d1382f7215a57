package interop

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The types of an acknowledgement.
const (
	accept = 1 + iota
	release
	reject
	renew
)

// sharer sends the requests of one member of a share group, and describes the answers.
type sharer struct {
	*run
	client             *kgo.Client
	group, member      string
	id                 [16]byte
	memberEpoch, epoch int32
}

func newSharer(r *run, member string) *sharer {
	s := &sharer{run: r, client: newKgo(r), group: r.topic, member: member}
	topics := []kmsg.MetadataRequestTopic{{Topic: &r.topic}}
	s.id = kit.Must((&kmsg.MetadataRequest{Topics: topics}).RequestWith(r.ctx, s.client))(r).Topics[0].TopicID
	return s
}

func ask[R kmsg.Response](s *sharer, req kmsg.Request) R {
	s.Helper()
	return kit.Must(s.client.Broker(1).Request(s.ctx, req))(s).(R)
}

func codeName(code int16) string {
	if code == 0 {
		return "OK"
	}
	return kerr.TypedErrorForCode(code).Message
}

// want compares an answer with Kafka's. A second text is Runnel's, where the manual or package wire says so.
func (s *sharer) want(what, got string, texts ...string) {
	s.Helper()
	want := texts[0]
	if *brokerAddr == "" {
		want = texts[len(texts)-1]
	}
	if got != want {
		s.Errorf("%s: got %q, want %q", what, got, want)
	}
}

func (s *sharer) beat(epoch int32, topics ...string) string {
	resp := ask[*kmsg.ShareGroupHeartbeatResponse](s, &kmsg.ShareGroupHeartbeatRequest{
		GroupID: s.group, MemberID: s.member, MemberEpoch: epoch, SubscribedTopicNames: topics,
	})
	if resp.ErrorCode == 0 {
		s.memberEpoch = resp.MemberEpoch
	}
	if a := resp.Assignment; a != nil && len(a.TopicPartitions) > 0 {
		return fmt.Sprint(len(a.TopicPartitions[0].Partitions), " partitions")
	}
	return codeName(resp.ErrorCode)
}

// join waits for the assignment, which takes Kafka several heartbeats.
func (s *sharer) join() {
	eventually(s.run, "assignment", "2 partitions", func() string { return s.beat(max(s.memberEpoch, 0), s.topic) })
}

func (s *sharer) set(name, value string) string {
	req := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: s.group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
	}}}
	return codeName(ask[*kmsg.IncrementalAlterConfigsResponse](s, req).Resources[0].ErrorCode)
}

// setting returns a value and its source.
func (s *sharer) setting(name string) string {
	req := &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: s.group, ConfigNames: []string{name},
	}}}
	e := ask[*kmsg.DescribeConfigsResponse](s, req).Resources[0].Configs[0]
	return fmt.Sprint(*e.Value, " ", e.Source)
}

// startAtEarliest waits until the broker shows the setting.
func (s *sharer) startAtEarliest() {
	const reset = "share.auto.offset.reset"
	s.want("setting", s.set(reset, "earliest"), "OK")
	eventually(s.run, reset, "earliest GROUP_CONFIG", func() string { return s.setting(reset) })
}

// fetch asks partition 0 for up to n records, and returns those acquired as "first-last#delivery".
func (s *sharer) fetch(n int32, edits ...func(*kmsg.ShareFetchRequest)) string {
	req := &kmsg.ShareFetchRequest{
		GroupID: &s.group, MemberID: &s.member, ShareSessionEpoch: s.epoch, MaxWaitMillis: 100, MinBytes: 1,
		MaxBytes: math.MaxInt32, MaxRecords: n, BatchSize: n, ShareAcquireMode: 1,
		Topics: []kmsg.ShareFetchRequestTopic{{TopicID: s.id, Partitions: make([]kmsg.ShareFetchRequestTopicPartition, 1)}},
	}
	for _, edit := range edits {
		edit(req)
	}
	resp := ask[*kmsg.ShareFetchResponse](s, req)
	if resp.ErrorCode != 0 {
		return codeName(resp.ErrorCode)
	}
	s.epoch = req.ShareSessionEpoch + 1
	var words []string
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if code := max(p.ErrorCode, p.AcknowledgeErrorCode); code != 0 {
				words = append(words, "partition "+codeName(code))
			}
			for _, a := range p.AcquiredRecords {
				words = append(words, fmt.Sprintf("%d-%d#%d", a.FirstOffset, a.LastOffset, a.DeliveryCount))
			}
		}
	}
	return strings.Join(words, " ")
}

// take repeats fetch until it has an answer other than silence.
func (s *sharer) take(n int32) (got string) {
	eventually(s.run, "a fetch has records", true, func() bool {
		got = s.fetch(n)
		return got != ""
	})
	return got
}

func (s *sharer) ackAt(epoch int32, first, last int64, kinds ...int8) string {
	req := &kmsg.ShareAcknowledgeRequest{GroupID: &s.group, MemberID: &s.member, ShareSessionEpoch: epoch}
	if len(kinds) > 0 {
		req.IsRenewAck = kinds[0] == renew
		req.Topics = []kmsg.ShareAcknowledgeRequestTopic{{
			TopicID: s.id, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{
				AcknowledgementBatches: []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
					{FirstOffset: first, LastOffset: last, AcknowledgeTypes: kinds},
				},
			}},
		}}
	}
	resp := ask[*kmsg.ShareAcknowledgeResponse](s, req)
	if resp.ErrorCode != 0 {
		return "request " + codeName(resp.ErrorCode)
	}
	s.epoch = epoch + 1
	if len(resp.Topics) == 0 {
		return "OK"
	}
	return codeName(resp.Topics[0].Partitions[0].ErrorCode)
}

func (s *sharer) ack(first, last int64, kinds ...int8) string {
	return s.ackAt(s.epoch, first, last, kinds...)
}

func (s *sharer) describe() string {
	g := ask[*kmsg.ShareGroupDescribeResponse](s, &kmsg.ShareGroupDescribeRequest{GroupIDs: []string{s.group}}).Groups[0]
	if g.ErrorCode != 0 {
		return codeName(g.ErrorCode)
	}
	return fmt.Sprint(g.GroupState, " ", g.Assignor, " ", len(g.Members))
}

// position returns the start and the lag in partition 0.
func (s *sharer) position() string {
	req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{
		GroupID: s.group,
		Topics:  []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{{Topic: s.topic, Partitions: []int32{0}}},
	}}}
	g := ask[*kmsg.DescribeShareGroupOffsetsResponse](s, req).Groups[0]
	if g.ErrorCode != 0 {
		return codeName(g.ErrorCode)
	}
	p := g.Topics[0].Partitions[0]
	return fmt.Sprint(codeName(p.ErrorCode), " ", p.StartOffset, " ", p.Lag)
}

func (s *sharer) moveTo(partition int32, offset int64) string {
	resp := ask[*kmsg.AlterShareGroupOffsetsResponse](s, &kmsg.AlterShareGroupOffsetsRequest{
		GroupID: s.group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{
			Topic:      s.topic,
			Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: partition, StartOffset: offset}},
		}},
	})
	if resp.ErrorCode != 0 {
		return "request " + codeName(resp.ErrorCode)
	}
	return codeName(resp.Topics[0].Partitions[0].ErrorCode)
}

func (s *sharer) forget(topic string) string {
	resp := ask[*kmsg.DeleteShareGroupOffsetsResponse](s, &kmsg.DeleteShareGroupOffsetsRequest{
		GroupID: s.group, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: topic}},
	})
	if resp.ErrorCode != 0 {
		return "request " + codeName(resp.ErrorCode)
	}
	return codeName(resp.Topics[0].ErrorCode)
}

func (s *sharer) deleteGroup() string {
	req := &kmsg.DeleteGroupsRequest{Groups: []string{s.group}}
	return codeName(ask[*kmsg.DeleteGroupsResponse](s, req).Groups[0].ErrorCode)
}

func (s *sharer) commit() string {
	req := &kmsg.OffsetCommitRequest{Group: s.group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: s.topic, TopicID: s.id, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{LeaderEpoch: -1}}},
	}}
	return codeName(ask[*kmsg.OffsetCommitResponse](s, req).Topics[0].Partitions[0].ErrorCode)
}

// A member of a share group accepts a and d, rejects c, and gets b again after it has released that. Java's also renews
// a lock, and the tools list, describe, configure, reset and delete the group. Only franz-go runs these steps.
func queue(r *run, _ client) {
	s := newSharer(r, "")
	s.startAtEarliest()
	cl := newKgo(r, kgo.ShareGroup(r.topic), kgo.ConsumeTopics(r.topic), kgo.FetchMaxWait(100*time.Millisecond))
	answers := map[string]kgo.AckStatus{
		"a1": kgo.AckAccept, "b1": kgo.AckRelease, "c1": kgo.AckReject, "d1": kgo.AckAccept, "b2": kgo.AckAccept,
	}
	for len(answers) > 0 {
		fetches := cl.PollFetches(r.ctx)
		kit.Check(r, fetches.Err())
		for _, job := range fetches.Records() {
			name := fmt.Sprint(string(job.Value), job.DeliveryCount())
			status, isExpected := answers[name]
			kit.Eq(r, name+" is expected", isExpected, true)
			delete(answers, name)
			job.Ack(status)
		}
		kit.Check(r, cl.FlushAcks(r.ctx))
	}
	eventually(r, "the lag is 0", true, func() bool { return strings.HasSuffix(s.position(), " 0") })
}

// Share groups give Kafka's answers, request by request. Run it with -broker after a change.
func TestShareAnswers(t *testing.T) {
	b := newBroker(t)
	prefix := fmt.Sprintf("interop-%x-share-", time.Now().UnixMicro())
	for name, steps := range map[string]func(*sharer){
		"members": shareMembers, "sessions": shareSessions, "acks": shareAcks, "ends": shareEnds,
		"settings": shareSettings, "admin": shareAdmin, "names": shareNames,
	} {
		scenario{name: name, seeded: true}.run(t, b, prefix+name, func(r *run) {
			steps(newSharer(r, "AAAAAAAAAAAAAAAAAAAAAg"))
		})
	}
}

func shareMembers(s *sharer) {
	s.want("heartbeat in no group", s.beat(1), "GROUP_ID_NOT_FOUND")
	s.want("leave of no group", s.beat(-1), "GROUP_ID_NOT_FOUND")
	s.want("join without topics", s.beat(0), "INVALID_REQUEST")
	s.want("epoch -2", s.beat(-2), "INVALID_REQUEST")
	s.want("no group", s.describe(), "GROUP_ID_NOT_FOUND")
	s.join()
	s.want("heartbeat", s.beat(s.memberEpoch), "OK")
	s.want("a later epoch", s.beat(s.memberEpoch+5), "FENCED_MEMBER_EPOCH")
	s.want("group", s.describe(), "Stable simple 1")
	s.want("second join", s.beat(0, s.topic), "2 partitions")
	s.want("old records", s.fetch(10), "")
	s.want("leave", s.beat(-1), "OK")
	s.want("second leave", s.beat(-1), "UNKNOWN_MEMBER_ID")
	s.want("heartbeat after the leave", s.beat(1), "UNKNOWN_MEMBER_ID")
	s.want("group", s.describe(), "Empty simple 0")
	s.member = ""
	s.want("no member id", s.beat(0, s.topic), "INVALID_REQUEST")
}

func shareSessions(s *sharer) {
	atEpoch := func(epoch int32) func(*kmsg.ShareFetchRequest) {
		return func(req *kmsg.ShareFetchRequest) { req.ShareSessionEpoch = epoch }
	}
	s.startAtEarliest()
	s.join()
	s.want("fetch without a session", s.fetch(1, atEpoch(1)), "SHARE_SESSION_NOT_FOUND")
	s.want("close without a session", s.ackAt(-1, 0, 0), "request SHARE_SESSION_NOT_FOUND")
	s.want("acknowledgement at epoch 0", s.ackAt(0, 0, 0, accept), "request INVALID_SHARE_SESSION_EPOCH")
	acceptFirst := func(req *kmsg.ShareFetchRequest) {
		req.Topics[0].Partitions[0].AcknowledgementBatches = []kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{
			{AcknowledgeTypes: []int8{accept}},
		}
	}
	s.want("opening with acknowledgements", s.fetch(1, acceptFirst), "INVALID_REQUEST")
	s.want("fetch", s.take(1), "0-0#1")
	s.want("wrong epoch", s.fetch(1, atEpoch(s.epoch+1)), "INVALID_SHARE_SESSION_EPOCH")
	s.want("fetch with acknowledgements", s.fetch(1, acceptFirst), "1-1#1")
	s.want("whole batches", s.fetch(1, func(req *kmsg.ShareFetchRequest) { req.ShareAcquireMode = 0 }), "2-3#1", "2-2#1")
	s.want("unknown topic", s.fetch(0, func(req *kmsg.ShareFetchRequest) { req.Topics[0].TopicID[0]++ }),
		"partition UNKNOWN_TOPIC_ID")
	s.want("renewal that asks for records", s.fetch(1, func(req *kmsg.ShareFetchRequest) { req.IsRenewAck = true }),
		"INVALID_REQUEST")
	ninth := func(req *kmsg.ShareFetchRequest) { req.Topics[0].Partitions[0].Partition = 9 }
	s.want("unknown partition", s.fetch(0, atEpoch(0), ninth), "partition UNKNOWN_TOPIC_OR_PARTITION")
	s.group += "-other"
	s.want("fetch in no group", s.fetch(1, atEpoch(0)), "", "GROUP_ID_NOT_FOUND")
}

func shareAcks(s *sharer) {
	s.startAtEarliest()
	s.join()
	s.want("fetch", s.take(4), "0-3#1")
	s.want("backwards", s.ack(1, 0, accept), "INVALID_REQUEST")
	s.want("too few types", s.ack(0, 2, accept, accept), "INVALID_REQUEST")
	s.want("unknown type", s.ack(0, 0, 9), "INVALID_REQUEST")
	s.want("beyond the log", s.ack(7, 7, accept), "INVALID_REQUEST", "INVALID_RECORD_STATE")
	s.want("renewal", s.ack(0, 3, renew), "OK")
	s.want("three answers", s.ack(0, 2, accept, release, reject), "OK")
	s.want("a second accept at the start", s.ack(0, 0, accept), "OK", "INVALID_RECORD_STATE")
	s.want("one of two is answered", s.ack(2, 3, accept), "INVALID_RECORD_STATE")
	s.want("the other", s.ack(3, 3, accept), "OK")
	for delivery := 2; delivery <= 5; delivery++ {
		s.want("retry", s.take(4), fmt.Sprint("1-1#", delivery))
		s.want("release", s.ack(1, 1, release), "OK")
	}
	s.want("after the last delivery", s.fetch(4), "")
}

func shareEnds(s *sharer) {
	s.startAtEarliest()
	s.join()
	s.want("fetch", s.take(4), "0-3#1")
	other := newSharer(s.run, "AAAAAAAAAAAAAAAAAAAAAw")
	s.want("fetch without a membership", other.fetch(4), "")
	s.want("another member's record", other.ack(0, 0, accept), "INVALID_RECORD_STATE")
	s.want("leave", s.beat(-1), "OK")
	s.want("accept after the leave", s.ack(0, 0, accept), "OK")
	s.want("close", s.ackAt(-1, 0, 0), "OK")
	s.want("after the close", other.take(4), "1-3#2", "1-3#1")
	other.client.Close()
	s.want("after a lost connection", s.take(4), "1-3#3", "1-3#2")
}

func shareSettings(s *sharer) {
	const limit = "share.delivery.count.limit"
	s.want("default", s.setting(limit), "5 DEFAULT_CONFIG")
	s.want("default", s.setting("share.record.lock.duration.ms"), "30000 DEFAULT_CONFIG")
	s.want("default", s.setting("share.auto.offset.reset"), "latest DEFAULT_CONFIG")
	s.want("default", s.setting("share.isolation.level"),
		"read_uncommitted DEFAULT_CONFIG", "read_committed DEFAULT_CONFIG")
	s.want("unknown name", s.set("share.what", "1"), "INVALID_CONFIG")
	s.want("no number", s.set(limit, "x"), "INVALID_CONFIG")
	s.want("no reset", s.set("share.auto.offset.reset", "by_duration:P"), "INVALID_CONFIG")
	s.want("a duration", s.set("share.auto.offset.reset", "by_duration:P1DT0.5S"), "OK")
	s.want("many deliveries", s.set(limit, "100"), "INVALID_CONFIG", "OK")
	s.want("a short lock", s.set("share.record.lock.duration.ms", "1000"), "INVALID_CONFIG", "OK")
	s.want("a missing dead-letter topic", s.set("errors.deadletterqueue.topic.name", "dlq.none"), "OK", "INVALID_CONFIG")
	s.want("a consumer's setting", s.set("consumer.session.timeout.ms", "50000"), "OK", "INVALID_CONFIG")
	s.want("a group with only settings", s.describe(), "GROUP_ID_NOT_FOUND", "Empty simple 0")
}

func shareAdmin(s *sharer) {
	s.want("position of no group", s.position(), "OK -1 -1")
	s.want("topic of no group", s.forget(s.topic), "request GROUP_ID_NOT_FOUND")
	s.want("deletion of no group", s.deleteGroup(), "GROUP_ID_NOT_FOUND")
	s.want("start of a new group", s.moveTo(0, 2), "OK")
	s.want("unknown partition", s.moveTo(9, 0), "UNKNOWN_TOPIC_OR_PARTITION")
	s.want("position", s.position(), "OK 2 2")
	s.join()
	s.want("fetch", s.take(4), "2-3#1")
	s.want("start with members", s.moveTo(0, 0), "request NON_EMPTY_GROUP")
	s.want("topic with members", s.forget(s.topic), "request NON_EMPTY_GROUP")
	s.want("deletion with members", s.deleteGroup(), "NON_EMPTY_GROUP")
	s.want("leave", s.beat(-1), "OK")
	s.want("start beyond the log", s.moveTo(0, 9), "OK", "OFFSET_OUT_OF_RANGE")
	s.want("unknown topic", s.forget(s.topic+"-none"), "UNKNOWN_TOPIC_OR_PARTITION")
	s.want("topic", s.forget(s.topic), "OK")
	s.want("position", s.position(), "OK -1 -1")
	s.want("deletion", s.deleteGroup(), "OK")
	s.want("group", s.describe(), "GROUP_ID_NOT_FOUND")
}

func shareNames(s *sharer) {
	s.join()
	s.want("commit in a share group", s.commit(), "GROUP_ID_NOT_FOUND", "INCONSISTENT_GROUP_PROTOCOL")
	s.group += "-consumers"
	s.want("commit", s.commit(), "OK")
	s.want("join of a consumer group", s.beat(0, s.topic), "GROUP_ID_NOT_FOUND")
	s.want("description", s.describe(), "GROUP_ID_NOT_FOUND")
	s.want("start", s.moveTo(0, 0), "request GROUP_ID_NOT_FOUND")
	s.want("topic", s.forget(s.topic), "request GROUP_ID_NOT_FOUND")
	s.want("setting", s.set("share.delivery.count.limit", "3"), "OK", "INVALID_CONFIG")
}
