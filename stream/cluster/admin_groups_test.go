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

// Explain shows the partitions in which a stopped group has records but no offset. So does the lag, but a cluster cannot tell a group
// that an operator has placed from one that uses Assign.
func TestUncommittedPartitionsAreShown(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx, a := t.Context(), c.Admin()
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest})
		gather(t, co, 2)
		kit.Check(t, co.Commit(ctx))
		kit.Check(t, co.Close(ctx))
		kit.Check(t, a.SetOffsets(ctx, "placed", stream.Offsets{tp("t", 0): {Offset: 2}}))
		kit.Check(t, a.AddPartitions(ctx, "t", 3))
		fill(t, c, tp("t", 1), 0, 5)
		for group, lag := range map[string]int64{"g": 5, "placed": either[int64](c, 5, 0)} {
			kit.Eq(t, "moved", len(kit.Must(a.ResetOffsets(ctx, group, stream.ToEnd()))(t)), 1)
			kit.Eq(t, "lag of "+group, kit.Must(a.Groups(ctx, group))(t)[0].Lag[tp("t", 1)].Records, lag)
			requireExplained(t, c, group, tp("t", 1), "a reset must name")
		}
	})
}

// A reset warns of the partitions with records that it leaves without an offset, and if it moves nothing.
func TestResetWarnsOfWhatItLeavesOut(t *testing.T) {
	onBothClients(t, func(t *testing.T, c stream.Client, log *kit.Log) {
		ctx, a := t.Context(), c.Admin()
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true})
		gather(t, co, 2)
		kit.Check(t, co.Close(ctx))
		create(t, c, "other", 1)
		fill(t, c, tp("other", 0), 0, 1)
		kit.Must(a.ResetOffsets(ctx, "g", stream.ToEnd()))(t)
		kit.Contains(t, log.String(), either(c, "partitions=t-0\n", "the reset has moved nothing"))

		kit.Check(t, a.AddPartitions(ctx, "t", 3))
		fill(t, c, tp("t", 1), 0, 5)
		kit.Must(a.ResetOffsets(ctx, "g", stream.ToEnd(), tp("t", 0)))(t)
		kit.Contains(t, log.String(), "partitions=t-1\n")
		kit.Must(a.ResetOffsets(ctx, "g", stream.ToEnd(), tp("t", 1)))(t)
		kit.Eq(t, "warnings", log.Count("the reset has"), 2)
	})
}
