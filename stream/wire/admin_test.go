package wire

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func topicOf(name string, partitions int32, replicas int16) kmsg.CreateTopicsRequestTopic {
	return kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: replicas}
}

func (s *site) create(v int16, dryRun bool, ts ...kmsg.CreateTopicsRequestTopic) []kmsg.CreateTopicsResponseTopic {
	req := &kmsg.CreateTopicsRequest{Version: v, ValidateOnly: dryRun, Topics: ts}
	return call[*kmsg.CreateTopicsResponse](s.raw, req).Topics
}

// A topic is created, grown and deleted in every version. A dry run changes nothing.
func TestTopicInEveryVersion(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		for v := range int16(8) {
			s.is("dry run", s.create(max(v, 1), true, topicOf("u", 2, 1))[0].ErrorCode, nil)
			made := s.create(v, false, topicOf("u", -1, -1))[0]
			s.is("create", made.ErrorCode, nil)
			grow := func(n int32, dryRun bool) int16 {
				return call[*kmsg.CreatePartitionsResponse](s.raw, &kmsg.CreatePartitionsRequest{
					Version: upTo(v, kmsg.CreatePartitions), ValidateOnly: dryRun,
					Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "u", Count: n}},
				}).Topics[0].ErrorCode
			}
			s.is("dry run", grow(5, true), nil)
			s.is("grow", grow(2, false), nil)
			s.is("same count", grow(2, false), kerr.InvalidPartitions)
			s.is("too many", grow(20_000, false), kerr.PolicyViolation)
			remove := &kmsg.DeleteTopicsRequest{
				Version: upTo(v, kmsg.DeleteTopics), TopicNames: []string{"u"},
				Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new("u")}},
			}
			unknown := kerr.UnknownTopicOrPartition
			if v == 7 {
				remove.Topics[0], unknown = kmsg.DeleteTopicsRequestTopic{TopicID: made.TopicID}, kerr.UnknownTopicID
			}
			s.is("delete", call[*kmsg.DeleteTopicsResponse](s.raw, remove).Topics[0].ErrorCode, nil)
			s.is("delete again", call[*kmsg.DeleteTopicsResponse](s.raw, remove).Topics[0].ErrorCode, unknown)
		}
	})
}

// Each topic of a request gets Kafka's code, and all share one budget of partitions.
func TestRefusedTopics(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		elsewhere := topicOf("e", -1, -1)
		elsewhere.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{2}}}
		got := s.create(7, true, topicOf("t", 1, 1), topicOf("a b", 1, 1), topicOf("a", 0, 1), topicOf("b", 1, 3),
			topicOf("c", 6000, 1), topicOf("d", 6000, 1), elsewhere, topicOf("f", 1, 1), topicOf("f", 1, 1))
		for i, want := range []error{
			kerr.TopicAlreadyExists, kerr.InvalidTopicException, kerr.InvalidPartitions, kerr.InvalidReplicationFactor,
			nil, kerr.PolicyViolation, kerr.InvalidReplicaAssignment, kerr.InvalidRequest,
		} {
			s.is(got[i].Topic, got[i].ErrorCode, want)
		}
		s.o.ClampReplication = true
		s.restartOn(s.disk)
		kit.Eq(t, "replicas", s.create(7, false, topicOf("b", 1, 3))[0].ReplicationFactor, 1)
	})
}

// DeleteRecords returns the log start, and spares a topic that is only compacted. DescribeLogDirs counts batches.
func TestDeleteRecordsAndLogDirs(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.write(5)
		dir := call[*kmsg.DescribeLogDirsResponse](s.raw, &kmsg.DescribeLogDirsRequest{Version: 4}).Dirs[0]
		ps := dir.Topics[0].Partitions
		kit.Eq(t, "directory and sizes", []any{dir.Dir, ps[0].Size, ps[1].Size}, []any{"/d", 5 * (61 + 8), 0})
		trim := func(offset int64) kmsg.DeleteRecordsResponseTopicPartition {
			return call[*kmsg.DeleteRecordsResponse](s.raw, &kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{
				Topic: "t", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: offset}},
			}}}).Topics[0].Partitions[0]
		}
		kit.Eq(t, "starts", []int64{trim(3).LowWatermark, trim(1).LowWatermark, trim(-1).LowWatermark}, []int64{3, 3, 5})
		s.is("past the end", trim(6).ErrorCode, kerr.OffsetOutOfRange)
		s.alter(kmsg.IncrementalAlterConfigOpSet, "cleanup.policy", "compact")
		s.is("compacted", trim(5).ErrorCode, kerr.PolicyViolation)
	})
}

// Pages of any size list each partition once.
func TestDescribeTopicPartitionsPages(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.create(7, false, topicOf("a", 2, 1), topicOf("z", 1, 1))
		for limit := range int32(9) {
			req, got, pages := &kmsg.DescribeTopicPartitionsRequest{ResponsePartitionLimit: limit}, "", int32(0)
			for ; pages == 0 || req.Cursor != nil && pages < 10; pages++ {
				resp := call[*kmsg.DescribeTopicPartitionsResponse](s.raw, req)
				for _, topic := range resp.Topics {
					for _, p := range topic.Partitions {
						got += fmt.Sprint(*topic.Topic, p.Partition)
					}
				}
				req.Cursor = (*kmsg.DescribeTopicPartitionsRequestCursor)(resp.NextCursor)
			}
			kit.Eq(t, "partitions and pages", []any{got, pages}, []any{"a0a1t0t1t2t3z0", 6/max(limit, 1) + 1})
		}
	})
}
