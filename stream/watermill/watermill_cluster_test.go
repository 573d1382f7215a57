package watermill_test

import (
	"cmp"
	"errors"
	"flag"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/watermill"
)

var withKafka = flag.Bool("kafka", false, "also run on Apache Kafka; needs Java and Maven")

// A subscriber needs only a consumer's rights, also if its topic comes later, and a publisher only a producer's.
func TestRights(t *testing.T) {
	allow := func(op kmsg.ACLOperation, kind kmsg.ACLResourceType, name string) kfake.ACL {
		return kfake.ACL{Operation: op, Resource: kind, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Allow: true}
	}
	for _, existing := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			var network kfake.VirtualNetwork
			k := kit.Must(kfake.NewCluster(kfake.Ports(9001), kfake.ListenFn(network.Listen),
				kfake.EnableSASL(), kfake.EnableACLs(), kfake.Superuser("PLAIN", "admin", "right"),
				kfake.User("PLAIN", "writer", "right", allow(kmsg.ACLOperationWrite, kmsg.ACLResourceTypeTopic, "t")),
				kfake.User("PLAIN", "reader", "right", allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "t"),
					allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup, "g"))))(t)
			t.Cleanup(k.Close)
			as := func(user string) stream.Client {
				o := &cluster.Options{Dial: network.DialContext, SASL: cluster.Plain(user, "right")}
				c := kit.Must(cluster.Connect(t.Context(), k.ListenAddrs(), o))(t)
				t.Cleanup(func() { _ = c.Close() })
				return c
			}
			create := sync.OnceFunc(func() {
				kit.Check(t, as("admin").Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
			})
			if existing {
				create()
			}
			s := subscriber(t, as("reader"), inGroup("g"))
			ms := subscribe(t, s)
			create()
			kit.Check(t, publisher(t, as("writer")).Publish("t", msg("a")))
			m := <-ms
			m.Ack()
			kit.Eq(t, "message", m.UUID, "a")
			_, err := s.Subscribe(t.Context(), "other")
			kit.Eq(t, "another topic is denied", errors.Is(err, cluster.ErrAccessDenied), true)
		})
	}
}

// Each handler of a new group gets what is published just after the router's start, though Kafka holds the group's
// first join for 3 s. A subscriber that stops meanwhile goes on from where it subscribed.
func TestHandlersOfANewGroup(t *testing.T) {
	t.Run("engine", func(t *testing.T) {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) { testNewGroup(t, eng) })
	})
	t.Run("kfake", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var network kfake.VirtualNetwork
			k := kit.Must(kfake.NewCluster(kfake.Ports(9001), kfake.ListenFn(network.Listen)))(t)
			t.Cleanup(k.Close)
			starts := map[string]time.Time{}
			k.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
				if group := joinedGroup(req); group != "" {
					starts[group] = cmp.Or(starts[group], time.Now().Add(3*time.Second))
					if wait := time.Until(starts[group]); wait > 0 {
						k.SleepControl(func() { time.Sleep(wait) })
					}
				}
				return nil, nil, false
			})
			testNewGroup(t, connect(t, k.ListenAddrs()[0], network.DialContext))
		})
	})
	t.Run("kafka", func(t *testing.T) {
		if !*withKafka {
			t.Skip("needs -kafka")
		}
		// Kafka 3 has only the classic protocol, in which the first join waits.
		o := realkafka.Options{Version: "3.9.1", Settings: []string{"group.initial.rebalance.delay.ms=3000"}}
		k := kit.Must(realkafka.Start(t.Context(), o))(t)
		t.Cleanup(func() { kit.Check(t, k.Close()) })
		testNewGroup(t, connect(t, k.Addrs[0], nil))
	})
}

// joinedGroup returns the group that a request of either protocol may join.
func joinedGroup(req kmsg.Request) string {
	switch r := req.(type) {
	case *kmsg.JoinGroupRequest:
		return r.Group
	case *kmsg.ConsumerGroupHeartbeatRequest:
		return r.Group
	}
	return ""
}

func testNewGroup(t *testing.T, c stream.Client) {
	p := publisher(t, c)
	newSubscriber := func(group string) *watermill.Subscriber {
		return subscriber(t, c, watermill.SubscriberConfig{Consumer: stream.ConsumerConfig{Group: group, Reset: stream.ResetLatest}})
	}
	got := make(chan string, 100)
	handle := func(group string, topics ...string) (stop func()) {
		return runRouter(t, func(r *message.Router) {
			s := newSubscriber(group)
			for _, topic := range topics {
				r.AddConsumerHandler(topic, topic, s, func(m *message.Message) error {
					got <- m.UUID
					return nil
				})
			}
		})
	}
	expect := func(want ...string) {
		t.Helper()
		var ids []string
		for range want {
			select {
			case id := <-got:
				ids = append(ids, id)
			case <-time.After(time.Minute):
			}
		}
		kit.Eq(t, "messages", slices.Sorted(slices.Values(ids)), want)
	}
	kit.Check(t, errors.Join(p.Publish("a", msg("old")), p.Publish("b", msg("old"))))

	published := make(chan error, 1)
	time.AfterFunc(2*time.Second, func() { published <- errors.Join(p.Publish("a", msg("a")), p.Publish("b", msg("b"))) })
	stop := handle("two", "a", "b")
	kit.Check(t, <-published)
	expect("a", "b")
	stop()

	handle("brief", "a")()
	kit.Check(t, p.Publish("a", msg("meanwhile")))
	stop = handle("brief", "a")
	expect("meanwhile")
	stop()
}
