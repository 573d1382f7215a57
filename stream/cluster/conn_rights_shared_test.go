package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// sharedTopic has a topic with DeleteFinished, and two queues that may not see each other's topics. The queue mine deletes old
// records, with the optional rights that release 5 has asked for. The queue theirs has only the rights that every queue needs.
type sharedTopic struct {
	*testing.T
	broker          *secureBroker
	admin           stream.Client                         // without FullQueues
	jobs, elsewhere string                                // topics
	mine, theirs    string                                // queues
	log             kit.Log                               // of mine
	rounds          atomic.Int32                          // of deletion, that mine has begun
	fault           atomic.Int32                          // of mine
	groupRetention  time.Duration                         // that the next instance assumes; 0: the default
	wrapTheirs      func(elected.Cluster) elected.Cluster // for its next instance
}

func rightsOfQueue(queue string, topics ...string) []string {
	rights := []string{"Read group " + queue}
	for _, operation := range []string{"Read", "Write", "Delete", "DescribeConfigs", "Create"} {
		rights = append(rights, fmt.Sprintf("%s topic _runnel.%s.", operation, queue))
	}
	for _, topic := range topics {
		rights = append(rights, "Read topic "+topic)
	}
	return rights
}

func (b *secureBroker) newSharedTopic(t *testing.T) *sharedTopic {
	b.runs++
	name := fmt.Sprint("r", b.runs)
	s := &sharedTopic{T: t, broker: b, jobs: name, elsewhere: name + "-elsewhere", mine: name + "-mine", theirs: name + "-theirs"}
	s.admin = connect(t, b.seeds, s.options("admin"))
	o := s.options("admin")
	o.FullQueues = true
	kit.Check(t, connect(t, b.seeds, o).Admin().CreateTopic(t.Context(), s.jobs, stream.TopicConfig{DeleteFinished: true}))
	create(t, s.admin, s.elsewhere, 1)
	s.grantMine()
	b.grantOnly(t, "other", append(rightsOfQueue(s.theirs, s.jobs, s.elsewhere), "Delete group "+s.theirs))
	return s
}

func (s *sharedTopic) rightsOfMine() []string {
	return append(rightsOfQueue(s.mine, s.jobs), "Delete topic "+s.jobs, "DescribeConfigs topic "+s.jobs)
}

func (s *sharedTopic) grantMine(more ...string) {
	s.broker.grantOnly(s.T, "app", slices.Concat(s.rightsOfMine(), []string{"Describe group *"}, more))
}

func (s *sharedTopic) options(user string) cluster.Options {
	return cluster.Options{TLS: s.broker.tls, Dial: s.broker.dial, SASL: cluster.Plain(user, "right"), CacheDir: "/cache"}
}

func (s *sharedTopic) open(o cluster.Options, wrap func(elected.Cluster) elected.Cluster, c stream.QueueConfig) stream.Client {
	o.FullQueues = true
	elected.Tuning{
		FS: vfs.NewMemory(), DeletionInterval: 500 * time.Millisecond, MinGroupRetention: s.groupRetention, WrapCluster: wrap,
	}.Apply(&o)
	client := connect(s.T, s.broker.seeds, o)
	kit.Must(client.NewQueue(s.Context(), c))(s)
	return client
}

func (s *sharedTopic) openMine() stream.Client {
	o := s.options("app")
	o.Logger = s.log.Logger()
	wrap := func(c elected.Cluster) elected.Cluster { return faultyCluster{c, s} }
	return s.open(o, wrap, stream.QueueConfig{Group: s.mine, Topics: []string{s.jobs}})
}

func (s *sharedTopic) openTheirs(topics ...string) stream.Client {
	return s.open(s.options("other"), s.wrapTheirs, stream.QueueConfig{Group: s.theirs, Topics: topics})
}

// faultyCluster counts the listings of groups, and has the fault of a sharedTopic.
type faultyCluster struct {
	elected.Cluster
	of *sharedTopic
}

// The faults of a faultyCluster.
const (
	listingFails   = iota + 1
	groupFails     // of theirs
	brokerIsBehind // it does not know the topics of theirs
)

var errLookup = errors.New("the lookup has failed")

func (c faultyCluster) QueueGroups(ctx context.Context) ([]string, error) {
	c.of.rounds.Add(1)
	if c.of.fault.Load() == listingFails {
		return nil, errLookup
	}
	return c.Cluster.QueueGroups(ctx)
}

func (c faultyCluster) Group(ctx context.Context, name string) (elected.Group, error) {
	if c.of.fault.Load() == groupFails && name == c.of.theirs {
		return elected.Group{}, errLookup
	}
	return c.Cluster.Group(ctx, name)
}

func (c faultyCluster) Topics(ctx context.Context, names []string) (map[string]elected.Topic, error) {
	if c.of.fault.Load() == brokerIsBehind && len(names) > 0 && elected.QueueOfTopic(names[0]) == c.of.theirs {
		return nil, nil
	}
	return c.Cluster.Topics(ctx, names)
}

// rebalancingCluster refuses the first report at a topic of jobs that has its ends.
type rebalancingCluster struct{ elected.Cluster }

type rebalancingMember struct {
	elected.Member
	hasRefused bool
}

func (c rebalancingCluster) NewMember(group string, sessionTimeout time.Duration) (elected.Member, error) {
	m, err := c.Cluster.NewMember(group, sessionTimeout)
	return &rebalancingMember{Member: m}, err
}

func (m *rebalancingMember) Commit(ctx context.Context, offsets stream.Offsets) error {
	for tp, at := range offsets {
		if !m.hasRefused && elected.QueueOfTopic(tp.Topic) == "" && strings.Contains(at.Metadata, "@") {
			m.hasRefused = true
			return stream.ErrRebalance
		}
	}
	return m.Member.Commit(ctx, offsets)
}

// silentCluster drops the reports that a keeper commits at the topics of jobs.
type silentCluster struct{ elected.Cluster }

type silentMember struct{ elected.Member }

func (c silentCluster) NewMember(group string, sessionTimeout time.Duration) (elected.Member, error) {
	m, err := c.Cluster.NewMember(group, sessionTimeout)
	return silentMember{m}, err
}

func (m silentMember) Commit(ctx context.Context, offsets stream.Offsets) error {
	for tp := range offsets {
		if elected.QueueOfTopic(tp.Topic) == "" {
			return nil
		}
	}
	return m.Member.Commit(ctx, offsets)
}

// produceOld adds ten jobs that are old enough to be deleted.
func (s *sharedTopic) produceOld() {
	records := slices.Repeat([]stream.Record{{Topic: s.jobs, Timestamp: time.Now().AddDate(0, 0, -8)}}, 10)
	kit.Must(newProducer(s.T, s.admin, stream.ProducerConfig{}).ProduceAll(s.Context(), records, nil))(s)
}

func (s *sharedTopic) records() int64 {
	at := tp(s.jobs, 0)
	start := kit.Must(s.admin.Admin().StartOffsets(s.Context(), at))(s)[at].Offset
	return kit.Must(s.admin.Admin().EndOffsets(s.Context(), at))(s)[at].Offset - start
}

// awaitRounds lets mine make two whole attempts to delete records.
func (s *sharedTopic) awaitRounds() {
	s.Helper()
	enough := s.rounds.Load() + 3
	kit.Await(s, hang, "the keeper tries to delete", func() bool { return s.rounds.Load() >= enough })
}

func (s *sharedTopic) wantKept(when string) {
	s.Helper()
	s.awaitRounds()
	kit.Eq(s, "records "+when, s.records(), 10)
}

func (s *sharedTopic) wantDeleted(when string) {
	s.Helper()
	kit.Await(s, hang, "the records are deleted "+when, func() bool { return s.records() == 0 })
}

// awaitStable waits until the group of theirs shows the offers of its members.
func (s *sharedTopic) awaitStable() {
	kit.Await(s, hang, "the group is stable", func() bool {
		groups, err := s.admin.Admin().Groups(s.Context(), s.theirs)
		return err == nil && groups[0].State == "Stable"
	})
}

// expireTheirGroup does what Kafka does after a week without members.
func (s *sharedTopic) expireTheirGroup() {
	kit.Check(s, s.admin.Admin().DeleteGroup(s.Context(), s.theirs))
}

var hiddenQueueScenarios = map[string]func(s *sharedTopic){
	"a queue that is down keeps its records": func(s *sharedTopic) {
		kit.Check(s, s.openTheirs(s.jobs).Close())
		s.produceOld()
		s.openMine()
		s.wantKept("while the other queue is down")
		s.wrapTheirs = func(c elected.Cluster) elected.Cluster { return rebalancingCluster{c} }
		theirs := s.openTheirs(s.jobs)
		s.wantDeleted("once it has copied them")
		kit.Check(s, theirs.Close())
		s.produceOld()
		s.wantKept("that have come since")
	},
	"a queue is remembered after its group has expired": func(s *sharedTopic) {
		kit.Check(s, s.openTheirs(s.jobs).Close())
		mine := s.openMine()
		s.awaitRounds() // no record is old yet
		kit.Check(s, mine.Close())
		s.expireTheirGroup()
		kit.Check(s, s.admin.Admin().DeleteGroup(s.Context(), s.mine))
		s.groupRetention = time.Millisecond
		s.produceOld()
		mine = s.openMine()
		s.wantKept("after both groups have expired")
		kit.Contains(s, s.log.String(), s.theirs+`\" may need them`, "Describe on the topics with the prefix _runnel.")

		kit.Check(s, mine.Close())
		s.grantMine("Describe topic _runnel.")
		s.openMine()
		s.wantKept("while its topics show that it exists")
		for _, suffix := range []string{".calls", ".replies", ".state"} {
			kit.Check(s, s.admin.Admin().DeleteTopic(s.Context(), "_runnel."+s.theirs+suffix))
		}
		s.wantDeleted("once its topics are gone")
	},
	"a queue that is deleted holds nothing back": func(s *sharedTopic) {
		kit.Check(s, s.openTheirs(s.jobs).Close())
		s.produceOld()
		s.openMine()
		s.wantKept("while the other queue is down")
		o := s.options("other")
		o.FullQueues = true
		kit.Check(s, connect(s.T, s.broker.seeds, o).Admin().DeleteGroup(s.Context(), s.theirs))
		s.wantDeleted("after its deletion")
	},
	"a queue of another topic holds nothing back": func(s *sharedTopic) {
		theirs := s.openTheirs(s.elsewhere)
		s.produceOld()
		s.openMine()
		s.wantDeleted("while the other queue runs")
		kit.Check(s, theirs.Close())
		s.produceOld()
		s.wantDeleted("while it is down")
		s.expireTheirGroup()
		s.awaitRounds()
		s.produceOld()
		s.wantDeleted("after its group has expired")
	},
	"a queue that has left the topic holds nothing back": func(s *sharedTopic) {
		kit.Check(s, s.openTheirs(s.jobs, s.elsewhere).Close())
		s.produceOld()
		s.openMine()
		s.wantKept("while it has the topic")
		theirs := s.openTheirs(s.elsewhere)
		kit.Check(s, theirs.Admin().DeleteOffsets(s.Context(), s.theirs, tp(s.jobs, 0)))
		s.produceOld()
		s.wantDeleted("after it has left")
		s.awaitRounds()
		kit.Check(s, theirs.Close())
		s.produceOld()
		s.wantDeleted("while it is down")
	},
	"a queue that has never shown its topics is forgotten with its group": func(s *sharedTopic) {
		kit.Check(s, s.openTheirs(s.elsewhere).Close())
		s.produceOld()
		s.openMine()
		s.wantKept("while it has a group")
		s.expireTheirGroup()
		s.wantDeleted("after that")
	},
	"nothing is deleted without Describe on all groups": func(s *sharedTopic) {
		kit.Check(s, s.openTheirs(s.jobs).Close())
		s.broker.grantOnly(s.T, "app", s.rightsOfMine())
		s.produceOld()
		mine := s.openMine()
		kit.Await(s, hang, "the keeper names the right", func() bool { return s.log.Count("Describe on all groups") > 0 })
		kit.Eq(s, "records", s.records(), 10)
		kit.Check(s, mine.Close())

		s.grantMine()
		s.openTheirs(s.jobs)
		s.openMine()
		s.wantDeleted("with the right")
	},
	"a consumer group keeps the records from its offset on": func(s *sharedTopic) {
		s.produceOld()
		commit := func(offset int64) {
			kit.Check(s, s.admin.Admin().SetOffsets(s.Context(), s.theirs, stream.Offsets{tp(s.jobs, 0): {Offset: offset}}))
		}
		commit(4)
		s.openMine()
		kit.Await(s, hang, "records are deleted", func() bool { return s.records() < 10 })
		s.awaitRounds()
		kit.Eq(s, "records", s.records(), 6)
		commit(10)
		s.wantDeleted("once the group has read them")
		kit.Eq(s, "warnings", s.log.Count("cannot delete"), 0)
	},
	"the offset of a group that has become a queue holds nothing back": func(s *sharedTopic) {
		s.produceOld()
		kit.Check(s, s.admin.Admin().SetOffsets(s.Context(), s.theirs, stream.Offsets{tp(s.jobs, 0): {Offset: 4}}))
		s.open(s.options("other"), nil, stream.QueueConfig{Group: s.theirs, FromGroup: s.theirs, Topics: []string{s.jobs}})
		s.openMine()
		s.wantDeleted("that both queues have copied")
	},
	"nothing is deleted while a lookup fails": func(s *sharedTopic) {
		s.openTheirs(s.elsewhere)
		s.openMine()
		for _, fault := range []int32{listingFails, groupFails, brokerIsBehind} {
			s.awaitRounds()
			s.fault.Store(fault)
			s.awaitRounds()
			s.produceOld()
			s.wantKept(fmt.Sprint("during the fault ", fault))
			s.fault.Store(0)
			s.wantDeleted("after it")
		}
		kit.Contains(s, s.log.String(), errLookup.Error())
	},
	"a report moves no offset": func(s *sharedTopic) {
		s.produceOld()
		kit.Check(s, s.admin.Admin().SetOffsets(s.Context(), s.theirs, stream.Offsets{tp(s.jobs, 0): {Offset: 4}}))
		config := stream.QueueConfig{Group: s.theirs, FromGroup: s.theirs, Topics: []string{s.jobs, s.elsewhere}}
		kit.Check(s, s.open(s.options("other"), nil, config).Close())
		co := newConsumer(s.T, s.admin, stream.ConsumerConfig{Group: s.theirs})
		committed := kit.Must(co.Committed(s.Context(), tp(s.jobs, 0), tp(s.elsewhere, 0)))(s)
		kit.Eq(s, "offsets", len(committed), 1)
		kit.Eq(s, "the offset of the former consumer group", committed[tp(s.jobs, 0)].Offset, 4)
		kit.Contains(s, committed[tp(s.jobs, 0)].Metadata, "runnel-queue:")
	},
}

// A queue deletes no record that another needs, although its rights hide that queue's topics. It still deletes all others.
func TestHiddenQueues(t *testing.T) {
	kit.Slow(t)
	for name, scenario := range hiddenQueueScenarios {
		t.Run(name, func(t *testing.T) {
			onSecureFake(t, func(t *testing.T, b *secureBroker) { scenario(b.newSharedTopic(t)) })
		})
	}
}

// A hidden queue that runs only for minutes shows its topics between two attempts to delete.
func TestHiddenQueueThatRunsBriefly(t *testing.T) {
	kit.Slow(t)
	onSecureFake(t, func(t *testing.T, b *secureBroker) {
		s := b.newSharedTopic(t)
		kit.Check(s, s.openTheirs(s.elsewhere).Close())
		s.produceOld()
		o := s.options("app")
		o.FullQueues = true
		elected.Tuning{FS: vfs.NewMemory(), Slowdown: 10}.Apply(&o)
		o.MetadataMaxAge = time.Minute
		kit.Must(connect(t, b.seeds, o).NewQueue(t.Context(), stream.QueueConfig{Group: s.mine, Topics: []string{s.jobs}}))(t)
		time.Sleep(29*time.Minute + 45*time.Second) // the keeper looks each 10 minutes, and has tried to delete twice
		theirs := s.openTheirs(s.elsewhere)
		time.Sleep(30 * time.Second)
		kit.Check(t, theirs.Close())
		kit.Eq(t, "records before the next attempt", s.records(), 10)
		time.Sleep(time.Hour + time.Minute)
		kit.Eq(t, "records", s.records(), 0)
	})
}

// A queue that is deleted after days of rest looks like one whose group has expired. The warning's advice needs no further right.
func TestHiddenQueueThatIsDeletedLate(t *testing.T) {
	kit.Slow(t)
	onSecureFake(t, func(t *testing.T, b *secureBroker) {
		s := b.newSharedTopic(t)
		s.groupRetention = 10 * time.Second
		theirs := s.openTheirs(s.jobs)
		s.openMine()
		time.Sleep(2 * s.groupRetention)
		kit.Check(t, theirs.Close())
		time.Sleep(2 * s.groupRetention)
		s.expireTheirGroup()
		s.produceOld()
		s.wantKept("after the group has gone")

		s.wrapTheirs = func(c elected.Cluster) elected.Cluster { return silentCluster{c} } // only its membership shows that it runs
		theirs = s.openTheirs(s.jobs)
		s.awaitStable()
		s.wantKept("while it runs again")
		kit.Check(t, theirs.Close())
		s.expireTheirGroup()
		s.wantDeleted("after it has been deleted at once")
	})
}

// testHiddenQueues is TestHiddenQueues on a real broker. The groups of earlier tests would count as hidden queues.
func (b *secureBroker) testHiddenQueues(t *testing.T) {
	admin := b.connect(t, cluster.Plain("admin", "right")).Admin()
	for name, scenario := range hiddenQueueScenarios {
		for _, g := range kit.Must(admin.Groups(t.Context()))(t) {
			_ = admin.DeleteGroup(t.Context(), g.Group) // only a consumer group can still have members
		}
		for _, topic := range kit.Must(admin.Topics(t.Context()))(t) {
			if elected.QueueOfTopic(topic.Name) != "" {
				kit.Check(t, admin.DeleteTopic(t.Context(), topic.Name))
			}
		}
		t.Run(name, func(t *testing.T) { scenario(b.newSharedTopic(t)) })
	}
}
