//go:build linux

package processors

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// stateTopic is also the transactional id of the meter's first shard.
const stateTopic = "_runnel_state.meter"

// A role returns the broker that has it, or -1.
type role func(*site, *kgo.Client) int32

func leaderOfState(s *site, raw *kgo.Client) int32 {
	resp, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new(stateTopic)}}}).RequestWith(s.Context(), raw)
	if err != nil || len(resp.Topics[0].Partitions) == 0 {
		return -1
	}
	return resp.Topics[0].Partitions[0].Leader
}

func coordinatorOfTransactions(s *site, raw *kgo.Client) int32 {
	resp, err := (&kmsg.FindCoordinatorRequest{CoordinatorType: 1, CoordinatorKey: stateTopic}).RequestWith(s.Context(), raw)
	if err != nil || resp.ErrorCode != 0 {
		return -1
	}
	return resp.NodeID
}

func (s *site) killBroker(find role) {
	raw := kit.Must(kgo.NewClient(kgo.SeedBrokers(s.kafka.Addrs...)))(s)
	defer raw.Close()
	var victim int32
	kit.Await(s, hangTime, "a broker has the role", func() bool {
		victim = find(s, raw)
		return victim >= 0
	})
	s.log.Printf("killing broker %d", victim)
	s.kafka.Kill(int(victim))
}

// reviveBrokers returns when all replicas are in sync, so that the cluster can lose another broker.
func (s *site) reviveBrokers() {
	kit.Check(s, s.kafka.Revive(s.Context()))
	raw := kit.Must(kgo.NewClient(kgo.SeedBrokers(s.kafka.Addrs...)))(s)
	defer raw.Close()
	lacksOne := func(p kmsg.MetadataResponseTopicPartition) bool { return len(p.ISR) < len(p.Replicas) }
	kit.Await(s, hangTime, "all replicas are in sync", func() bool {
		resp, err := kmsg.NewPtrMetadataRequest().RequestWith(s.Context(), raw)
		return err == nil && !slices.ContainsFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool {
			return slices.ContainsFunc(t.Partitions, lacksOne)
		})
	})
}
