//go:build linux

package fleet

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// role is a part that a broker plays for the queue. find returns the broker, or -1.
type role struct {
	name string
	find func(*fleet, *kgo.Client) int32
}

var roles = []role{
	{"the coordinator of its transactions", coordinatorOf(1, "_runnel.q.records")},
	{"the leader of its state", leaderOf("_runnel.q.state")},
	{"the coordinator of its group", coordinatorOf(0, queueName)},
	{"the leader of its calls", leaderOf("_runnel.q.calls")},
	{"a leader of its jobs", leaderOf(jobTopic)},
}

func coordinatorOf(kind int8, key string) func(*fleet, *kgo.Client) int32 {
	return func(f *fleet, raw *kgo.Client) int32 {
		resp, err := (&kmsg.FindCoordinatorRequest{CoordinatorType: kind, CoordinatorKey: key}).RequestWith(f.Context(), raw)
		if err != nil || resp.ErrorCode != 0 {
			return -1
		}
		return resp.NodeID
	}
}

func leaderOf(topic string) func(*fleet, *kgo.Client) int32 {
	return func(f *fleet, raw *kgo.Client) int32 {
		resp, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}}).RequestWith(f.Context(), raw)
		if err != nil || len(resp.Topics[0].Partitions) == 0 {
			return -1
		}
		return resp.Topics[0].Partitions[0].Leader
	}
}

func (f *fleet) hasAllReplicas(raw *kgo.Client) bool {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(f.Context(), raw)
	lacksOne := func(p kmsg.MetadataResponseTopicPartition) bool { return len(p.ISR) < len(p.Replicas) }
	return err == nil && !slices.ContainsFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool {
		return slices.ContainsFunc(t.Partitions, lacksOne)
	})
}

// The promises of TestKillsAndFreezes hold while each broker is killed that the queue depends on. Every other time the keeper dies
// with it.
func TestKillsOfLeadersAndCoordinators(t *testing.T) {
	onKafka(t, brokers, nil, func(f *fleet) {
		f.template.HasHardJobs = true
		f.template.Lease = 15 * time.Second
		f.begin()
		raw := kit.Must(kgo.NewClient(kgo.SeedBrokers(f.kafka.Addrs...)))(f)
		defer raw.Close()
		for round := range kit.Rounds(len(roles), 2*len(roles)) {
			kit.Check(f, f.kafka.Revive(f.Context()))
			role := roles[round%len(roles)]
			victim := int32(-1)
			kit.Await(f, hangTime, role.name, func() bool {
				victim = role.find(f, raw)
				return victim >= 0 && f.hasAllReplicas(raw)
			})
			f.log.Printf("killing broker %d, %s", victim, role.name)
			f.kafka.Kill(int(victim))
			killed := time.Now()
			withKeeper := round%2 == 1
			if withKeeper {
				f.replace(f.keeper.Load())
			}
			kit.Await(f, hangTime, "a successor of "+role.name, func() bool {
				successor := role.find(f, raw)
				return successor >= 0 && successor != victim
			})
			f.awaitWork()
			f.Logf("%s, with the keeper: %v; work has gone on after %v", role.name, withKeeper, time.Since(killed).Round(time.Second))
		}
		f.check(f.drain())
	})
}
