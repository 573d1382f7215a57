package cluster_test

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// memberIDs returns the members of the group g.
func memberIDs(t *testing.T, c stream.Client) (ids []string) {
	for _, m := range kit.Must(c.Admin().Groups(t.Context(), "g"))(t)[0].Members {
		ids = append(ids, m.MemberID)
	}
	return ids
}

// A member is in its group before its topic exists. Other clients see it, and it leaves no second member behind.
func TestMemberJoinsBeforeItsTopicExists(t *testing.T) {
	for _, p := range protocols {
		t.Run(p.name, func(t *testing.T) {
			everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
				ctx, observer := t.Context(), dial()
				co := newConsumer(t, c, p.config())
				kit.Await(t, hang, "it has joined", func() bool { return co.Group().MemberID != "" })
				kit.Eq(t, "members", memberIDs(t, observer), []string{co.Group().MemberID})
				kit.ErrorOf(t, "DeleteGroup", observer.Admin().DeleteGroup(ctx, "g"), stream.ErrGroupNotEmpty)
				requireMissing := func(topic string) {
					kit.Await(t, hang, "Explain names "+topic, func() bool {
						kit.Must(co.Poll(ctx, 0))(t)
						why := kit.Must(observer.Admin().Explain(ctx, "g"))(t)
						return len(why) == 1 && why[0].Topic == topic && strings.Contains(why[0].Text, "no topic")
					})
				}
				requireMissing("t")
				kit.Check(t, co.Subscribe("u"))
				requireMissing("u")

				create(t, observer, "u", 1)
				fill(t, observer, tp("u", 0), 0, 1)
				gather(t, co, 1)
				kit.Eq(t, "members then", memberIDs(t, observer), []string{co.Group().MemberID})
			})
		})
	}
}

// A member without a topic leads the group for those that have one, follows their partitions, and leaves at Close.
func TestMemberWithoutATopicLeads(t *testing.T) {
	onClusters(t, func(t *testing.T, p protocol, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		cfg := p.config()
		cfg.Topics = []string{"missing"}
		leader := newConsumer(t, c, cfg)
		worker := newConsumer(t, c, p.config())
		awaitPartitions := func(n int) {
			kit.Await(t, hang, "the worker has all partitions", func() bool {
				kit.Must(leader.Poll(t.Context(), 0))(t)
				kit.Must(worker.Poll(t.Context(), 0))(t)
				return len(worker.Assignment()) == n
			})
		}
		awaitPartitions(1)
		kit.Check(t, c.Admin().AddPartitions(t.Context(), "t", 2))
		awaitPartitions(2)
		kit.Eq(t, "members", len(memberIDs(t, c)), 2)
		kit.Check(t, leader.Close(t.Context()))
		kit.Eq(t, "members after Close", memberIDs(t, c), []string{worker.Group().MemberID})
	})
}

// A static member without a topic is fenced by its next instance.
func TestMemberWithoutATopicIsFenced(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		cfg := memberConfig()
		cfg.InstanceID = "i"
		older, newer := newConsumer(t, c, cfg), newConsumer(t, c, cfg)
		kit.ErrorOf(t, "the older instance", pollError(t, older), stream.ErrFenced)
		create(t, c, "t", 1)
		share(t, 1, newer)
		kit.Check(t, newer.Unsubscribe())
	})
}

// A member without a topic joins again after it was removed. A group that refuses it gives no error, and takes the member
// once it has a topic.
func TestMemberWithoutATopicIsRefused(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		cfg := memberConfig()
		cfg.Topics = []string{"later"}
		co := newConsumer(t, c, cfg)
		first := co.Group().MemberID
		kit.Eq(t, "it has joined in NewConsumer", first != "", true)
		kit.Check(t, cluster.RemoveMember(t.Context(), c, "g", first))
		time.Sleep(5 * time.Second)
		kit.Eq(t, "members", memberIDs(t, c), []string{co.Group().MemberID})

		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Heartbeat}, Err: kerr.InconsistentGroupProtocol, Count: -1})
		time.Sleep(5 * time.Second)
		kit.Must(co.Poll(t.Context(), 0))(t)
		kit.Eq(t, "members after the refusal", memberIDs(t, c), nil)
		create(t, c, "later", 1)
		share(t, 1, co)
	})
}
