package cluster_test

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// administer checks the admin calls on group g. Its one member reads the topics t and missing, and commits nothing.
func administer(t *testing.T, c stream.Client, leave func()) {
	ctx, a, at := t.Context(), c.Admin(), tp("t", 0)
	kit.Await(t, hang, "the member has its partition", func() bool {
		gs := kit.Must(a.Groups(ctx))(t)
		return len(gs) == 1 && gs[0].State == "Stable" && len(gs[0].Members[0].Assignment) == 1
	})
	requireExplained(t, c, "g", tp("missing", 0), "no topic")
	_, err := a.ResetOffsets(ctx, "g", stream.ToShift(0))
	kit.ErrorOf(t, "ResetOffsets", err, stream.ErrGroupNotEmpty)
	kit.ErrorOf(t, "SetOffsets", a.SetOffsets(ctx, "g", stream.Offsets{at: {}}), stream.ErrGroupNotEmpty)
	kit.ErrorOf(t, "DeleteOffsets", a.DeleteOffsets(ctx, "g", at), stream.ErrGroupSubscribed)
	kit.ErrorOf(t, "DeleteGroup", a.DeleteGroup(ctx, "g"), stream.ErrGroupNotEmpty)
	leave()
	kit.Check(t, a.SetOffsets(ctx, "g", stream.Offsets{at: {}}))
	requireExplained(t, c, "g", at, "no member")
	kit.Check(t, a.DeleteOffsets(ctx, "g", at))
	err = a.DeleteGroup(ctx, "g")
	if !onKafka3(t) { // there, an empty group goes with its last offset
		kit.Check(t, err)
	}
	for _, name := range []string{"g", strings.Repeat("g", 40_000)} {
		_, err = a.Groups(ctx, name)
		kit.ErrorOf(t, "Groups", err, stream.ErrUnknownGroup)
		kit.ErrorOf(t, "DeleteGroup", a.DeleteGroup(ctx, name), stream.ErrUnknownGroup)
	}
}

// The admin calls respect a classic group's member, and explain its missing topic.
func TestAdminOfClassicGroup(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t", "missing"}, ManualCommit: true})
		administer(t, c, func() { kit.Check(t, co.Close(t.Context())) })
	})
}

// The admin calls treat a group of KIP-848 like a classic one.
func TestAdminOfNewProtocolGroup(t *testing.T) {
	run := func(t *testing.T, c stream.Client, opts ...kgo.Opt) {
		create(t, c, "t", 1)
		member := kit.Must(kgo.NewClient(append(opts, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t", "missing"),
			kgo.ServerSideBalancer(), kgo.DisableAutoCommit())...))(t)
		defer member.Close()
		administer(t, c, member.LeaveGroup)
	}
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		needKafka4(t)
		run(t, c, kgo.SeedBrokers(kafka.Addrs...))
	})
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		run(t, connect(t, k.ListenAddrs(), cluster.Options{Dial: dial}),
			kgo.SeedBrokers(k.ListenAddrs()...), kgo.Dialer(dial))
	})
}
