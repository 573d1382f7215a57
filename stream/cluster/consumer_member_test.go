package cluster_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// protocol is one of Kafka's two group protocols.
type protocol struct {
	name      string
	join      kmsg.Key // the request that brings a new generation
	assignors []stream.Assignor
}

var protocols = []protocol{
	{"KIP-848", kmsg.ConsumerGroupHeartbeat, nil},
	{"classic", kmsg.JoinGroup, []stream.Assignor{stream.CooperativeStickyAssignor()}},
}

func (p protocol) config() stream.ConsumerConfig {
	cfg := memberConfig()
	cfg.Assignors = p.assignors
	return cfg
}

// withBothProtocols runs fn in virtual time.
func withBothProtocols(t *testing.T, fn func(t *testing.T, p protocol)) {
	for _, p := range protocols {
		t.Run(p.name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { fn(t, p) }) })
	}
}

// While one member does not poll, another takes over from a third that has left.
func TestBusyMemberDoesNotStopTheGroup(t *testing.T) {
	for _, p := range protocols {
		t.Run(p.name, func(t *testing.T) {
			everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
				create(t, c, "t", 6)
				cfg := p.config()
				busy, stays, leaves := newConsumer(t, c, cfg), newConsumer(t, c, cfg), newConsumer(t, c, cfg)
				share(t, 2, busy, stays, leaves)
				kit.Check(t, leaves.Close(t.Context()))
				share(t, 3, stays)
				fill(t, c, stays.Assignment()[0], 0, 1)
				gather(t, stays, 1)
				kit.Check(t, stays.Commit(t.Context()))
				kit.Eq(t, "the busy member's partitions", len(busy.Assignment()), 2)
				kit.Check(t, busy.Commit(t.Context()))
				share(t, 3, busy, stays)
			})
		})
	}
}

// A member that owes partitions keeps them, and its place, for all of MaxPollInterval, also while more members come.
func TestBusyMemberOutlastsItsSession(t *testing.T) {
	withBothProtocols(t, func(t *testing.T, p protocol) {
		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 6)
		l, cfg := &listener{}, p.config()
		cfg.Listener = l
		members := []stream.Consumer{newConsumer(t, c, cfg)}
		share(t, 6, members...)
		for range 2 {
			members = append(members, newConsumer(t, c, p.config()))
			time.Sleep(2 * time.Second)
		}
		time.Sleep(time.Minute)
		kit.Eq(t, "calls outside a poll", l.calls, []string{"assigned 6"})
		kit.Check(t, members[0].CommitOffsets(t.Context(), stream.Offsets{tp("t", 0): {}, tp("t", 5): {}}))
		share(t, 2, members...)
		kit.Eq(t, "calls", l.calls, []string{"assigned 6", "revoked 3", "revoked 1"})
	})
}

// network can cut a client off.
type network struct {
	sync.Mutex
	dial  dialFunc
	down  bool
	conns []net.Conn
}

func (n *network) Dial(ctx context.Context, kind, address string) (net.Conn, error) {
	n.Lock()
	defer n.Unlock()
	if n.down {
		return nil, errors.New("the network is down")
	}
	nc, err := n.dial(ctx, kind, address)
	if err == nil {
		n.conns = append(n.conns, nc)
	}
	return nc, err
}

func (n *network) setDown(down bool) {
	n.Lock()
	defer n.Unlock()
	n.down = down
	for _, nc := range n.conns {
		_ = nc.Close()
	}
	n.conns = nil
}

// A member keeps its partitions in an outage that is shorter than its session, and gives them up in a longer one.
func TestMemberInOutage(t *testing.T) {
	withBothProtocols(t, func(t *testing.T, p protocol) {
		b := streamtest.Kafka(t)
		n := &network{dial: b.Dial}
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: n.Dial})
		create(t, c, "t", 1)
		l, cfg := &listener{}, p.config()
		cfg.Listener = l
		co := newConsumer(t, c, cfg)
		share(t, 1, co)
		for _, outage := range []struct {
			lasts time.Duration
			keeps int
		}{{40 * time.Second, 1}, {50 * time.Second, 0}} {
			n.setDown(true)
			time.Sleep(outage.lasts)
			kit.Eq(t, "partitions", len(co.Assignment()), outage.keeps)
			n.setDown(false)
			time.Sleep(10 * time.Second)
			share(t, 1, co)
		}
		kit.Eq(t, "calls", l.calls, []string{"assigned 1", "lost 1", "assigned 1"})
	})
}

// A member that the coordinator has removed hears that it has lost its partitions, and joins again.
func TestEvictedMember(t *testing.T) {
	withBothProtocols(t, func(t *testing.T, p protocol) {
		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		l, cfg := &listener{}, p.config()
		cfg.Listener = l
		co := newConsumer(t, c, cfg)
		gather(t, co, 2)
		operator := kit.Must(kgo.NewClient(kgo.SeedBrokers(b.Addr), kgo.Dialer(b.Dial)))(t)
		defer operator.Close()
		members := []kmsg.LeaveGroupRequestMember{{MemberID: co.Group().MemberID}}
		req := &kmsg.LeaveGroupRequest{Group: "g", Members: members}
		kit.Must(req.RequestWith(t.Context(), operator))(t)
		kit.Eq(t, "records again", values(gather(t, co, 2)), numbers(0, 2))
		kit.Eq(t, "calls", l.calls, []string{"assigned 1", "lost 1", "assigned 1"})
	})
}

// A consumer uses KIP-848 only if the cluster offers it for the group, and it breaks no promise of the configuration.
func TestChoiceOfProtocol(t *testing.T) {
	uniform := []stream.Assignor{stream.UniformAssignor()}
	for name, test := range map[string]struct {
		change  func(*stream.ConsumerConfig)
		cluster []kfake.Opt
		refusal *kerr.Error
		classic bool
	}{
		"default":   {},
		"uniform":   {change: func(c *stream.ConsumerConfig) { c.Assignors = uniform }},
		"static":    {change: func(c *stream.ConsumerConfig) { c.InstanceID = "i" }, classic: true},
		"session":   {change: func(c *stream.ConsumerConfig) { c.SessionTimeout = hang }, classic: true},
		"Kafka 3.9": {cluster: []kfake.Opt{kfake.MaxVersions(kversion.V3_9_0())}, classic: true},
		"no migration": {
			cluster: []kfake.Opt{kfake.BrokerConfigs(map[string]string{"group.consumer.migration.policy": "disabled"})},
			classic: true,
		},
		"turned off":    {refusal: kerr.UnsupportedVersion, classic: true},
		"no conversion": {refusal: kerr.GroupIDNotFound, classic: true},
		"no assignor":   {refusal: kerr.UnsupportedAssignor, classic: true},
	} {
		t.Run(name, func(t *testing.T) {
			onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
				kit.Check(t, k.CreateTopic("t", 2, nil))
				if test.refusal != nil {
					k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ConsumerGroupHeartbeat}, Err: test.refusal, Count: -1})
				}
				cfg := memberConfig()
				if test.change != nil {
					test.change(&cfg)
				}
				c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
				kit.Eq(t, "partitions after NewConsumer", len(newConsumer(t, c, cfg).Assignment()), 2)
				want := "uniform"
				if test.classic {
					want = "cooperative-sticky"
				}
				kit.Eq(t, "assignor", kit.Must(c.Admin().Groups(t.Context(), "g"))(t)[0].Assignor, want)
			}, test.cluster...)
		})
	}
}

// A client that may not read whether the cluster converts groups keeps a rollback possible: it speaks KIP-848 only in a
// group that has such members already.
func TestChoiceOfProtocolWithoutTheRight(t *testing.T) {
	for _, want := range []string{"cooperative-sticky", "uniform"} {
		onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
			var members []stream.Consumer
			if want == "uniform" {
				members = append(members, newConsumer(t, c, memberConfig()))
			}
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeConfigs}, Err: kerr.ClusterAuthorizationFailed, Count: -1})
			if want == "uniform" {
				k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Err: kerr.InconsistentGroupProtocol, Count: -1})
			}
			members = append(members, newConsumer(t, c, memberConfig()))
			share(t, 2/len(members), members...)
			kit.Eq(t, "assignor", kit.Must(c.Admin().Groups(t.Context(), "g"))(t)[0].Assignor, want)
		})
	}
}

// A static leader restarts without a rebalance, and starts one if partitions were added while it was away.
func TestStaticLeaderRestarts(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 4)
		static := func(id string) stream.Consumer {
			cfg := memberConfig()
			cfg.InstanceID = id
			return newConsumer(t, c, cfg)
		}
		leader, other := static("b"), static("a")
		share(t, 2, leader, other)

		// The first instance has given up partitions. If it has not yet seen that rebalance end, it leaves the group.
		kit.Check(t, leader.Close(t.Context()))
		leader = static("b")
		share(t, 2, leader, other)

		before := leader.Group().Generation
		kit.Check(t, leader.Close(t.Context()))
		leader = static("b")
		share(t, 2, leader, other)
		if !on(t, "kfake") { // kfake rebalances
			kit.Eq(t, "generation", leader.Group().Generation, before)
		}

		kit.Check(t, leader.Close(t.Context()))
		kit.Check(t, c.Admin().AddPartitions(t.Context(), "t", 6))
		leader = static("b")
		share(t, 3, leader, other)
		kit.Check(t, errors.Join(leader.Unsubscribe(), other.Unsubscribe()))
	})
}

// A member follows its topics as they come, grow, go and come again, also if none of them exists at first.
func TestMemberFollowsItsTopics(t *testing.T) {
	for _, p := range protocols {
		t.Run(p.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
				a, cfg := dial().Admin(), p.config()
				cfg.Topics = []string{"t", "u"}
				one, two := newConsumer(t, c, cfg), newConsumer(t, c, cfg)
				create(t, dial(), "t", 2)
				share(t, 1, one, two)
				create(t, dial(), "u", 2)
				share(t, 2, one, two)
				kit.Check(t, a.AddPartitions(t.Context(), "u", 4))
				share(t, 3, one, two)
				kit.Check(t, a.DeleteTopic(t.Context(), "u"))
				create(t, dial(), "u", 2)
				share(t, 2, one, two)
				kit.Check(t, a.DeleteTopic(t.Context(), "t"))
				share(t, 1, one, two)
				kit.Check(t, errors.Join(one.Subscribe("v"), two.Subscribe("v")))
				create(t, dial(), "v", 4)
				share(t, 2, one, two)
			})
		})
	}
}

// A member that is removed while it owes partitions has lost them all, and delivers no record of them.
func TestEvictedWhileOwingPartitions(t *testing.T) {
	withBothProtocols(t, func(t *testing.T, p protocol) {
		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 2)
		busy := newConsumer(t, c, p.config())
		share(t, 2, busy)
		id := busy.Group().MemberID
		newConsumer(t, c, p.config())
		time.Sleep(5 * time.Second)

		operator := kit.Must(kgo.NewClient(kgo.SeedBrokers(b.Addr), kgo.Dialer(b.Dial)))(t)
		defer operator.Close()
		req := &kmsg.LeaveGroupRequest{Group: "g", Members: []kmsg.LeaveGroupRequestMember{{MemberID: id}}}
		kit.Must(req.RequestWith(t.Context(), operator))(t)
		time.Sleep(5 * time.Second)
		kit.Eq(t, "partitions", len(busy.Assignment()), 0)
	})
}

// A static member that closes instead of giving up partitions leaves none of them without an owner.
func TestStaticMemberClosesInARebalance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 4)
		static := func(id string) stream.Consumer {
			cfg := memberConfig()
			cfg.InstanceID = id
			return newConsumer(t, c, cfg)
		}
		busy := static("a")
		share(t, 4, busy)
		other := static("b")
		time.Sleep(5 * time.Second)
		kit.Check(t, busy.Close(t.Context()))

		// The member may stay away, and the other must not wait for the end of its session.
		closed := time.Now()
		share(t, 4, other)
		kit.Eq(t, "before the session has ended", time.Since(closed) < 10*time.Second, true)
		share(t, 2, static("a"), other)
	})
}

// A static member that is replaced while it owes partitions is fenced. It does not join again and fence its successor.
func TestFencedWhileOwingPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 2)
		cfg := memberConfig()
		cfg.InstanceID = "a"
		busy := newConsumer(t, c, cfg)
		share(t, 2, busy)
		other := newConsumer(t, c, protocols[1].config())
		time.Sleep(5 * time.Second)

		successor := newConsumer(t, c, cfg)
		time.Sleep(5 * time.Second)
		_, err := busy.Poll(t.Context(), 0)
		kit.ErrorOf(t, "the older instance", err, stream.ErrFenced)
		kit.Check(t, other.Close(t.Context()))
		share(t, 2, successor)
	})
}

// Explain names a misspelt topic, though it is the only one of its consumer.
func TestExplainNamesTheOnlyTopicIfItIsMissing(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		cfg := memberConfig()
		cfg.Topics = []string{"misspelt"}
		newConsumer(t, c, cfg)
		why := kit.Must(c.Admin().Explain(t.Context(), "g"))(t)
		if len(why) != 1 || why[0].Topic != "misspelt" || !strings.Contains(why[0].Text, "no topic of this name") {
			t.Errorf("explanations: %v", why)
		}
	})
}
