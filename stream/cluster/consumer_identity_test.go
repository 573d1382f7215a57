package cluster_test

import (
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// onClusters runs fn with each group protocol, on every backend but the engine.
func onClusters(t *testing.T, fn func(t *testing.T, p protocol, c stream.Client, dial func() stream.Client)) {
	for _, p := range protocols {
		t.Run(p.name, func(t *testing.T) {
			everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
				if on(t, "memory", "disk") {
					t.Skip("is about the cluster's client")
				}
				fn(t, p, c, dial)
			})
		})
	}
}

// awaitJoin waits until a newcomer has raised a member's generation. It polls the newcomer, since only a poll falls back to the
// classic protocol on Kafka 3.
func awaitJoin(t *testing.T, newcomer, member stream.Consumer, before stream.GroupMetadata) {
	t.Helper()
	kit.Await(t, hang, "the generation has risen", func() bool {
		kit.Must(newcomer.Poll(t.Context(), 0))(t)
		return member.Group().Generation > before.Generation
	})
}

// A transaction of any client and process can commit offsets under the identity that a member had before others came.
func TestSendOffsetsAfterRebalance(t *testing.T) {
	onClusters(t, func(t *testing.T, p protocol, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		create(t, c, "u", 1)
		co := newConsumer(t, c, p.config())
		share(t, 1, co)
		before := co.Group()
		other := p.config()
		other.Topics = []string{"u"}
		awaitJoin(t, newConsumer(t, c, other), co, before)

		for i, writer := range []stream.Client{c, dial(), dial()} {
			if i == 2 {
				cluster.HideMember(co)
			}
			tx := begin(t, newProducer(t, writer, stream.ProducerConfig{TransactionalID: "renewed"}))
			kit.Check(t, tx.SendOffsets(t.Context(), before, stream.Offsets{tp("t", 0): {Offset: int64(i + 1)}}))
			kit.Check(t, tx.Commit(t.Context()))
			kit.Eq(t, "committed", committedOffset(t, c, "g"), int64(i+1))
		}
	})
}

// An old identity does not commit a partition that another member has had meanwhile, even if it has come back.
func TestSendOffsetsAfterThePartitionHasMoved(t *testing.T) {
	onClusters(t, func(t *testing.T, p protocol, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 2)
		co := newConsumer(t, c, p.config())
		share(t, 2, co)
		before := co.Group()
		other := newConsumer(t, c, p.config())
		share(t, 1, co, other)
		moved := stream.Offsets{other.Assignment()[0]: {}}
		requireRefused := func(when string) {
			for _, writer := range []stream.Client{c, dial()} {
				tx := begin(t, newProducer(t, writer, stream.ProducerConfig{TransactionalID: "refused"}))
				kit.ErrorOf(t, when, tx.SendOffsets(t.Context(), before, moved), stream.ErrTxnAborted)
				kit.Check(t, tx.Abort(t.Context()))
			}
		}
		requireRefused("while the other has it")
		kit.Check(t, other.Close(t.Context()))
		share(t, 2, co)
		requireRefused("when it is back")
	})
}

// For a member of another process, the group's description must show that no partition has left it meanwhile.
func TestSendOffsetsForAMemberOfAnotherProcess(t *testing.T) {
	onClusters(t, func(t *testing.T, p protocol, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 2)
		co := newConsumer(t, c, p.config())
		share(t, 2, co)
		cluster.HideMember(co)
		before := co.Group()
		producer := newProducer(t, dial(), stream.ProducerConfig{TransactionalID: "remote"})
		send := func(partition stream.TopicPartition) error {
			tx := begin(t, producer)
			defer func() { kit.Check(t, tx.Abort(t.Context())) }()
			return tx.SendOffsets(t.Context(), before, stream.Offsets{partition: {}})
		}

		other := newConsumer(t, c, p.config())
		share(t, 1, co, other)
		moved := other.Assignment()[0]
		kit.Check(t, send(co.Assignment()[0]))
		kit.ErrorOf(t, "while the other has it", send(moved), stream.ErrTxnAborted)
		kit.Check(t, other.Close(t.Context()))
		share(t, 2, co)
		kit.ErrorOf(t, "when it is back", send(moved), stream.ErrTxnAborted)

		back := co.Group()
		create(t, c, "u", 1)
		unrelated := p.config()
		unrelated.Topics = []string{"u"}
		awaitJoin(t, newConsumer(t, c, unrelated), co, back)
		kit.ErrorOf(t, "a rebalance later", send(moved), stream.ErrTxnAborted)
	})
}

// A classic group shows no assignments during a rebalance, so SendOffsets waits for its end.
func TestSendOffsetsAwaitsTheRebalanceOfAnotherProcess(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		config := memberConfig()
		config.Assignors = []stream.Assignor{stream.CooperativeStickyAssignor()}
		co := newConsumer(t, c, config)
		share(t, 2, co)
		cluster.HideMember(co)
		before := co.Group()
		share(t, 1, co, newConsumer(t, c, config))
		k.ControlKey(kmsg.DescribeGroups.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			resp := req.ResponseKind().(*kmsg.DescribeGroupsResponse)
			resp.Groups = []kmsg.DescribeGroupsResponseGroup{{
				Group: "g", State: "CompletingRebalance", ProtocolType: "consumer",
				Members: []kmsg.DescribeGroupsResponseGroupMember{{MemberID: before.MemberID}},
			}}
			return resp, nil, true
		})
		tx := begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "remote"}))
		kit.Check(t, tx.SendOffsets(t.Context(), before, stream.Offsets{co.Assignment()[0]: {}}))
	})
}

// Some brokers refuse every older epoch of KIP-848. One epoch back the partitions cannot have been away; two back they can.
func TestSendOffsetsWithAnOlderEpochOfAnotherProcess(t *testing.T) {
	const epoch, classicMember, consumerMember = 5, 0, 1
	for name, test := range map[string]struct {
		epoch, partition int32
		memberType       int8
		want             error
	}{
		"one epoch back":    {epoch - 1, 0, consumerMember, nil},
		"two epochs back":   {epoch - 2, 0, consumerMember, stream.ErrIllegalGeneration},
		"another partition": {epoch - 1, 1, consumerMember, stream.ErrIllegalGeneration},
		"a classic member":  {epoch - 1, 0, classicMember, stream.ErrIllegalGeneration},
	} {
		onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
			k.ControlKey(kmsg.ConsumerGroupDescribe.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				k.KeepControl()
				member := kmsg.ConsumerGroupDescribeResponseGroupMember{MemberID: "m", MemberEpoch: epoch, MemberType: test.memberType}
				member.Assignment.TopicPartitions = []kmsg.AssignmentTopicPartition{{Topic: "t", Partitions: []int32{0}}}
				resp := req.ResponseKind().(*kmsg.ConsumerGroupDescribeResponse)
				resp.Groups = []kmsg.ConsumerGroupDescribeResponseGroup{{Group: "g"}}
				resp.Groups[0].Members = append(resp.Groups[0].Members, member)
				return resp, nil, true
			})
			k.ControlKey(kmsg.TxnOffsetCommit.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				k.KeepControl()
				answer := kmsg.TxnOffsetCommitResponseTopic{Topic: "t", Partitions: make([]kmsg.TxnOffsetCommitResponseTopicPartition, 1)}
				if req.(*kmsg.TxnOffsetCommitRequest).Generation != epoch {
					answer.Partitions[0].ErrorCode = kerr.IllegalGeneration.Code
				}
				resp := req.ResponseKind().(*kmsg.TxnOffsetCommitResponse)
				resp.Topics = append(resp.Topics, answer)
				return resp, nil, true
			})

			tx := begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "remote"}))
			member := stream.GroupMetadata{Group: "g", MemberID: "m", Generation: test.epoch}
			err := tx.SendOffsets(t.Context(), member, stream.Offsets{tp("t", test.partition): {}})
			if !errors.Is(err, test.want) {
				t.Errorf("%s: %v, want %v", name, err, test.want)
			}
		})
	}
}

// A member with an eager assignor gives up its partitions in each rebalance, and reads their open records again.
func TestSendOffsetsForAnEagerMemberOfAnotherProcess(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		config := memberConfig()
		config.Assignors = []stream.Assignor{stream.RangeAssignor()}
		co := newConsumer(t, c, config)
		share(t, 2, co)
		cluster.HideMember(co)
		before := co.Group()
		share(t, 1, co, newConsumer(t, c, config))
		tx := begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "remote"}))
		err := tx.SendOffsets(t.Context(), before, stream.Offsets{co.Assignment()[0]: {}})
		kit.ErrorOf(t, "SendOffsets", err, stream.ErrIllegalGeneration)
	})
}

// A refusal that no rebalance explains is returned, and not repeated.
func TestSendOffsetsRefusedInItsOwnGeneration(t *testing.T) {
	for _, p := range protocols {
		onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
			co := newConsumer(t, c, p.config())
			share(t, 2, co)
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.TxnOffsetCommit}, Err: kerr.IllegalGeneration, Count: -1})
			tx := begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"}))
			var err error
			kit.Returns(t, time.Minute, "SendOffsets", func() {
				err = tx.SendOffsets(t.Context(), co.Group(), stream.Offsets{tp("t", 0): {}})
			})
			kit.ErrorOf(t, p.name, err, stream.ErrIllegalGeneration)
		})
	}
}
