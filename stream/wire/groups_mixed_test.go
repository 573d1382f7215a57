package wire

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// kip848 returns a kgo side that speaks KIP-848.
func (s *site) kip848(opts ...kgo.Opt) kgoSide {
	return kgoSide{s, append(opts, kgo.Dialer(s.dial), kgo.ServerSideBalancer())}
}

// writeEverywhere appends a record to each partition.
func (s *site) writeEverywhere() {
	var rs []stream.Record
	for p := range int32(sitePartitions) {
		rs = append(rs, stream.Record{Topic: "t", Partition: p})
	}
	nativeSide{site: s}.writer("").produce(rs)
}

// checkShares checks that n members read a new record of each partition once, and can commit it.
func (s *site) checkShares(in *inbox, n int) {
	s.t.Helper()
	s.writeEverywhere()
	time.Sleep(settleTime)
	var partitions []int32
	readers := map[*sideMember]bool{}
	for _, d := range in.take() {
		partitions, readers[d.to] = append(partitions, d.Partition), true
		d.to.commit(d.Partition, d.Offset+1)
	}
	kit.Eq(s.t, "partitions and readers", fmt.Sprint(partitions, len(readers)), fmt.Sprint([]int{0, 1, 2, 3}, n))
}

// Members of all kinds share a group through its upgrade and downgrade, and through crashes of the engine.
func TestGroupChangesProtocol(t *testing.T) {
	// A letter makes a member join or leave: c and d are classic, k speaks KIP-848, n is native. ! is a crash.
	for _, script := range []string{"cknn!k", "kcd!nkn!ncd", "nkcknck", "cd!k!k!"}[:kit.Size(1, 4)] {
		for _, balancer := range []kgo.GroupBalancer{kgo.RangeBalancer(), kgo.CooperativeStickyBalancer()} {
			onSite(t, func(t *testing.T, s *site) {
				classic := kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial), kgo.Balancers(balancer)}}
				sides := map[rune]side{
					'c': classic, 'd': classic, 'k': s.kip848(), 'n': nativeSide{s, stream.CooperativeStickyAssignor()},
				}
				var in inbox
				members := map[rune]*sideMember{}
				for _, step := range script {
					t.Logf("%s with %s: %c", script, balancer.ProtocolName(), step)
					switch {
					case step == '!':
						s.restartOn(s.disk.Crash())
					case members[step] == nil:
						members[step] = sides[step].join(&in)
					default:
						members[step].leave()
						delete(members, step)
					}
					if len(members) == 0 {
						continue
					}
					time.Sleep(2 * settleTime)
					s.checkShares(&in, len(members))
					want := "consumer Stable"
					if members['k'] == nil && members['n'] == nil {
						want = "classic Stable"
					}
					kit.Eq(t, "group", s.dialogue().list(5, "", ""), want)
				}
				for _, m := range members {
					m.leave()
				}
			})
		}
	}
}

// A busy external member delays only the partition that it has to give up.
func TestBusyRemoteMember(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		var in inbox
		busy := s.kip848().client(kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.BlockRebalanceOnPoll())
		defer busy.AllowRebalance()
		defer s.kip848().join(&in).leave()
		time.Sleep(settleTime)
		s.writeEverywhere()
		kit.Check(t, busy.PollFetches(t.Context()).Err())
		defer s.kip848().join(&in).leave()
		defer nativeSide{s, stream.CooperativeStickyAssignor()}.join(&in).leave()
		shares := func() (ns []int) {
			time.Sleep(3 * time.Second)
			for _, m := range kit.Must(s.eng.Admin().Groups(t.Context(), "g"))(t)[0].Members {
				ns = append(ns, len(m.Assignment))
			}
			slices.Sort(ns)
			return ns
		}
		kit.Eq(t, "shares while it is busy", shares(), []int{0, 1, 1, 2})
		busy.AllowRebalance()
		kit.Eq(t, "shares afterwards", shares(), []int{1, 1, 1, 1})
	})
}

// A static kgo member closes and has its partitions again, in the same epoch.
func TestStaticConsumerReturns(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		var in inbox
		for range 2 {
			m := s.kip848(kgo.InstanceID("i")).join(&in)
			s.checkShares(&in, 1)
			m.leave()
			kit.Eq(t, "epoch", s.dialogue().described().Epoch, 1)
		}
	})
}

// KIP-848 members that copy records in transactions copy each once, while others join and leave.
func TestTransactionsDuringHandover(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		kit.Check(t, s.eng.Admin().CreateTopic(t.Context(), "out", stream.TopicConfig{}))
		copier := func(id string) *sideMember {
			session := kit.Must(kgo.NewGroupTransactSession(s.kip848(kgo.SeedBrokers(memoryAddress),
				kgo.TransactionalID(id), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t")).opts...))(t)
			return s.startMember(new(inbox), func(ctx context.Context) ([]stream.Record, error) {
				fetches := session.PollRecords(ctx, 2)
				if err := fetches.Err(); err != nil {
					return nil, err
				}
				if err := session.Begin(); err != nil {
					return nil, err
				}
				for _, r := range fetches.Records() {
					session.Produce(t.Context(), &kgo.Record{Topic: "out", Value: fmt.Append(nil, r.Partition, r.Offset)}, nil)
				}
				time.Sleep(1300 * time.Millisecond)
				_, err := session.End(t.Context(), kgo.TryCommit)
				return nil, err
			}, session.Close)
		}
		const rounds = 5
		var members []*sideMember
		for i := range rounds {
			s.writeEverywhere()
			members = append(members, copier(fmt.Sprint(i)))
			if i >= 2 {
				members[i-2].leave()
			}
			time.Sleep(2 * time.Second)
		}
		time.Sleep(3 * settleTime)
		kit.Eq(t, "group", s.dialogue().list(5, "", ""), "consumer Stable")
		for _, m := range members[rounds-2:] {
			m.leave()
		}
		c := kit.Must(s.eng.NewConsumer(t.Context(), stream.ConsumerConfig{
			Topics: []string{"out"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
		}))(t)
		var copies []string
		for _, r := range kit.Must(c.Poll(t.Context(), 1000))(t) {
			copies = append(copies, string(r.Value))
		}
		kit.Eq(t, "copies", len(copies), rounds*sitePartitions)
		kit.Eq(t, "distinct copies", distinct(copies), copies)
	})
}
