package wire

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// commit commits in partition 0, beside two offsets that must be refused.
func (s *site) commit(v int16, group string, offset int64, epoch int32) int16 {
	got := call[*kmsg.OffsetCommitResponse](s.raw, &kmsg.OffsetCommitRequest{
		Version: v, Group: group, Generation: -1, MemberID: "stranger", Topics: []kmsg.OffsetCommitRequestTopic{{
			Topic: "t", TopicID: s.topicID(), Partitions: []kmsg.OffsetCommitRequestTopicPartition{
				{Offset: offset, LeaderEpoch: epoch}, {Partition: -1}, {Partition: 1, Metadata: new(strings.Repeat("m", 4097))},
			},
		}},
	}).Topics[0].Partitions
	s.is("unknown partition", got[1].ErrorCode, kerr.UnknownTopicOrPartition)
	s.is("long metadata", got[2].ErrorCode, kerr.OffsetMetadataTooLarge)
	return got[0].ErrorCode
}

// committed fetches the stable offset of group "g" in partition 0. With all, the request names no topics.
func (s *site) committed(v int16, all bool) kmsg.OffsetFetchResponseTopicPartition {
	req := &kmsg.OffsetFetchRequest{
		Version: v, Group: "g", Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g"}}, RequireStable: true,
	}
	twice := []int32{0, 0}
	if !all {
		req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: twice}}
		req.Groups[0].Topics = []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", TopicID: s.topicID(), Partitions: twice}}
	}
	resp := call[*kmsg.OffsetFetchResponse](s.raw, req)
	if v >= 8 {
		return kmsg.OffsetFetchResponseTopicPartition(resp.Groups[0].Topics[0].Partitions[0])
	}
	s.is("group", resp.ErrorCode, nil)
	kit.Eq(s.t, "partitions", len(resp.Topics[0].Partitions), 1)
	return resp.Topics[0].Partitions[0]
}

// Offsets are committed and fetched in every version, also past the log end. A negative one removes the offset.
func TestOffsetsInEveryVersion(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.write(5)
		for v := range int16(11) {
			kit.Eq(t, "no offset", s.committed(v, false).Offset, -1)
			s.is("commit", s.commit(v, "g", int64(v), -1), nil)
			kit.Eq(t, "by name", s.committed(v, false).Offset, int64(v))
			kit.Eq(t, "among all", s.committed(v, v >= 2).Offset, int64(v))
			s.is("negative commit", s.commit(v, "g", -2, -1), nil)
		}
	})
}

// An offset past the log end is out of range for native consumers, and is lowered by a restart.
func TestOffsetPastTheEnd(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.write(2)
		s.is("commit", s.commit(9, "g", 100, -1), nil)
		g := kit.Must(s.eng.Admin().Groups(t.Context(), "g"))(t)[0]
		kit.Eq(t, "lag", g.Lag[stream.TopicPartition{Topic: "t"}].Records, 0)
		c := kit.Must(s.eng.NewConsumer(t.Context(), stream.ConsumerConfig{
			Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true,
		}))(t)
		kit.Eq(t, "records after the reset", len(kit.Must(c.Poll(t.Context(), 10))(t)), 2)
		s.restartOn(s.disk)
		kit.Eq(t, "offset", s.committed(9, true).Offset, 2)
	})
}

// A commit for records that a power cut took does not skip those that replace them.
func TestCommitOfLostRecords(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.write(2)
		s.is("commit", s.commit(9, "g", 2, -1), nil)
		s.write(5)
		epoch := s.server.Load().b.Epoch()
		s.restartOn(s.disk.Cut(vfs.Cut{}))
		s.write(1)
		s.is("commit", s.commit(9, "g", 7, epoch), nil)
		kit.Eq(t, "offset", s.committed(9, false).Offset, 2)
	})
}

// OffsetDelete spares the topics that a member subscribes to.
func TestOffsetDelete(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		remove := func() *kmsg.OffsetDeleteResponse {
			return call[*kmsg.OffsetDeleteResponse](s.raw, &kmsg.OffsetDeleteRequest{
				Group:  "g",
				Topics: []kmsg.OffsetDeleteRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}}},
			})
		}
		s.is("unknown group", remove().ErrorCode, kerr.GroupIDNotFound)
		s.is("commit", s.commit(9, "g", 0, -1), nil)
		s.lead(newJoin(9))
		s.is("commit of a stranger", s.commit(9, "g", 0, -1), kerr.UnknownMemberID)
		s.is("subscribed", remove().Topics[0].Partitions[0].ErrorCode, kerr.GroupSubscribedToTopic)
		time.Sleep(time.Minute)
		s.is("empty", remove().Topics[0].Partitions[0].ErrorCode, nil)
		kit.Eq(t, "offset", s.committed(9, false).Offset, -1)
	})
}

// A failed store gives a code that clients retry.
func TestCoordinatorCannotWrite(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.is("commit", s.commit(9, "g", 0, -1), nil)
		s.disk.Inject(func(vfs.Op) error { return errors.New("broken disk") })
		s.is("commit", s.commit(9, "g", 0, -1), kerr.CoordinatorNotAvailable)
		s.is("init", s.initTxn(5, noProducer).ErrorCode, kerr.CoordinatorNotAvailable)
		s.disk.Inject(nil)
		time.Sleep(time.Minute)
		s.is("commit", s.commit(9, "g", 0, -1), nil)
	})
}

// An epoch that the application has left out is -1 for Kafka clients, on every path. It still reads back as it was given.
func TestEpochThatWasLeftOut(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.write(10)
		ctx, tp := t.Context(), stream.TopicPartition{Topic: "t"}
		at := func(offset int64) stream.Offsets { return stream.Offsets{tp: {Offset: offset}} }
		c := kit.Must(s.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "g", ManualCommit: true}))(t)
		kit.Check(t, c.Assign(tp))
		check := func(offset int64, err error) {
			t.Helper()
			kit.Check(t, err)
			got := s.committed(9, false)
			kit.Eq(t, "offset and epoch", []int64{got.Offset, int64(got.LeaderEpoch)}, []int64{offset, -1})
			kit.Eq(t, "read back", kit.Must(s.eng.Admin().Groups(ctx, "g"))(t)[0].Offsets, at(offset))
		}
		check(1, s.eng.Admin().SetOffsets(ctx, "g", at(1)))
		check(2, c.CommitOffsets(ctx, at(2)))
		check(3, c.CommitRecords(ctx, stream.Record{Topic: "t", Offset: 2}))
		done := make(chan error)
		c.CommitAsync(at(4), func(_ stream.Offsets, err error) { done <- err })
		check(4, <-done)
		p := kit.Must(s.eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "x"}))(t)
		tx := kit.Must(p.Begin(ctx))(t)
		kit.Check(t, tx.SendOffsets(ctx, c.Group(), at(5)))
		check(5, tx.Commit(ctx))

		s.is("commit", s.commit(9, "g", 6, 0), nil)
		kit.Eq(t, "epoch of a Kafka client", s.committed(9, false).LeaderEpoch, 0)
	})
}

// An epoch that ends below its offset sends no client back. Earlier versions stored 0 for one that was left out, and
// sarama repeats the epoch with which it started.
func TestEpochThatDoesNotFit(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.write(10)
		s.restartOn(s.disk.Crash())
		s.write(90)
		s.is("commit", s.commit(9, "g", 10, 0), nil)
		kit.Eq(t, "epoch that fits", s.committed(9, false).LeaderEpoch, 0)
		s.is("commit", s.commit(9, "g", 90, 7), nil)
		kit.Eq(t, "epoch of the future", s.committed(9, false).LeaderEpoch, -1)
		s.is("commit", s.commit(9, "g", 90, 0), nil)
		cl := kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial)}}.client(kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"))
		fetches := cl.PollFetches(t.Context())
		kit.Check(t, fetches.Err())
		kit.Eq(t, "first offset", fetches.Records()[0].Offset, 90)
	})
}
