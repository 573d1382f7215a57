package election

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/spread"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

const (
	// reportDelay is how long the report of a warm shard waits for those that are still loading, since each report costs a rebalance.
	reportDelay = 5 * time.Second
	// handoverPatience is how long a rebalance waits for the last commit of a shard that leaves. The next owner fences a later one.
	handoverPatience = 5 * time.Second
)

// Member is an instance's place in the group of a processor with shards. It gives each shard its role. An instance owns a shard
// while the plan says so, and the group has given it the shard's partitions. The group withholds those until the last owner has stopped.
//
// It is the listener of its consumer, and its assignor (assignor.go).
type Member struct {
	host    *instance.Host
	shards  []*instance.Host
	program *status.Program
	topics  []string
	self    spread.Instance

	mu struct {
		sync.Mutex
		consumer   stream.Consumer
		rebalance  func()
		plan       spread.Plan
		partitions map[stream.TopicPartition]bool
		resigned   []int // the shards that were fenced since the last plan
		reported   []int // the warm shards in the last report
	}
}

// NewMember returns the member for the shards of an instance, which does nothing before Run.
func NewMember(in *instance.Instance, shards []*instance.Host, p *status.Program) *Member {
	h := in.Shared
	m := &Member{host: h, shards: shards, program: p, topics: groupTopics(h, p)}
	m.self = spread.Instance{ID: strconv.FormatUint(rand.Uint64(), 36), Address: []byte(h.Config.Address)}
	m.mu.partitions = map[stream.TopicPartition]bool{}
	return m
}

// Run stays in the group until outer ends or the consumer fails. The consumer outlasts outer, for the last commits.
func (m *Member) Run(outer context.Context) error {
	if err := m.host.PrepareTopics(outer, m.program); err != nil {
		return err
	}
	consumer, err := m.host.Client.NewConsumer(outer, groupConfig(m.host, m.program, m, m))
	if err != nil {
		return explainGroup(m.host, err)
	}
	defer poll.Close(consumer)
	m.change(func() { m.mu.consumer = consumer })
	m.host.Monitor.SetMember(consumer)
	defer m.host.Monitor.SetMember(nil)

	var background sync.WaitGroup
	defer background.Wait()
	polling, stopPolling := context.WithCancelCause(context.WithoutCancel(outer))
	defer stopPolling(nil)
	background.Go(func() { stopPolling(explainGroup(m.host, stayInGroup(polling, consumer))) })

	ctx, stop := poll.EndingWith(outer, polling)
	defer stop()
	m.reportWarmth(ctx)
	m.change(func() { m.mu.consumer = nil })
	defer time.AfterFunc(time.Second, m.askForRebalance).Stop() // the shards that have stopped are cold, and need not wait for a slow one
	m.awaitLastCommits(m.shards, poll.StopTimeout)
	return context.Cause(ctx)
}

// reportWarmth asks for a rebalance whenever the warm shards are not those of the last report, until ctx ends.
func (m *Member) reportWarmth(ctx context.Context) {
	var deadline time.Time // zero: there is nothing to report
	for wait := poll.LongestWait; chans.SleepUnless(ctx, wait, m.host.Monitor.WarmthChanged()); {
		m.mu.Lock()
		report, isLoading := m.survey()
		isNew := !slices.Equal(report.Warm, m.mu.reported)
		m.mu.Unlock()

		if deadline.IsZero() {
			deadline = time.Now().Add(reportDelay)
		}
		if wait = time.Until(deadline); isNew && isLoading && wait > 0 {
			continue
		}
		if isNew {
			m.askForRebalance()
		}
		deadline = time.Time{}
		wait = poll.LongestWait
	}
}

// survey returns the instance's report, and whether it is loading a shard. It needs mu.
func (m *Member) survey() (r spread.Report, isLoading bool) {
	r = spread.Report{Instance: m.self, HasInputs: len(m.program.Inputs) > 0, HasHandlers: m.program.HasHandlers()}
	m.mu.plan.Repeat(&r)
	for i, shard := range m.shards {
		s := shard.Monitor.Read()
		isWanted := s.Role != nil && !s.IsElsewhere()
		if s.HasFiles {
			r.Cached = append(r.Cached, i)
		}
		if s.CanTakeOver() {
			r.Warm = append(r.Warm, i)
		}
		isLoading = isLoading || (isWanted && !s.CanTakeOver())
	}
	return r, isLoading
}

// change calls fn with mu held, and then gives each shard the role that follows.
func (m *Member) change(fn func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	fn()
	plan := m.mu.plan
	own := plan.IndexOf(m.self.ID)
	copies := 0
	for _, crew := range plan.Shards {
		if crew.Has(own) {
			copies++
		}
	}
	m.shards[0].Source.Budget.Divide(copies)

	for i, crew := range plan.Shards {
		d := status.None
		if crew.Owner == own && m.hasPartitionsOf(i) && !slices.Contains(m.mu.resigned, i) {
			d = status.Own
		} else if crew.Has(own) {
			d = status.Follow
		}
		m.shards[i].Monitor.Assign(status.Assignment{
			Duty: d, Owner: string(plan.Instances[crew.Owner].Address),
			IsStandby: crew.Owner != own, IsMoving: crew.Owner != crew.Target && crew.Target == own,
			Consumer: m.mu.consumer, Resign: func() { m.resign(i) },
		})
	}
}

func (m *Member) shardOf(tp stream.TopicPartition) *instance.Host {
	return m.shards[form.ShardOf(tp.Partition, len(m.shards))]
}

// hasPartitionsOf reports whether the group has given the instance a shard's first partition of each topic. It needs mu.
func (m *Member) hasPartitionsOf(shard int) bool {
	isMissing := func(topic string) bool {
		return !m.mu.partitions[stream.TopicPartition{Topic: topic, Partition: int32(shard)}]
	}
	return m.mu.consumer != nil && !slices.ContainsFunc(m.topics, isMissing)
}

// resign gives up a shard that was fenced, until the next plan names its owner.
func (m *Member) resign(shard int) {
	m.change(func() { m.mu.resigned = append(m.mu.resigned, shard) })
	m.askForRebalance()
}

func (m *Member) askForRebalance() {
	m.mu.Lock()
	rebalance := m.mu.rebalance
	m.mu.Unlock()
	if rebalance != nil {
		rebalance()
	}
}

func (m *Member) Assigned(tps []stream.TopicPartition) {
	if member := m.host.Monitor.Read().Member; member != nil {
		member.Pause(tps...)
	}
	m.change(func() {
		for _, tp := range tps {
			m.mu.partitions[tp] = true
			if s := m.shardOf(tp).Monitor.Read(); s.IsOwner {
				chans.Signal(s.Role.Membership.Assigned)
			}
		}
	})
}

func (m *Member) Revoked(tps []stream.TopicPartition) {
	m.Lost(tps)
	var shards []*instance.Host
	for _, tp := range tps {
		shards = append(shards, m.shardOf(tp))
	}
	m.awaitLastCommits(shards, handoverPatience)
}

func (m *Member) Lost(tps []stream.TopicPartition) {
	m.change(func() {
		for _, tp := range tps {
			delete(m.mu.partitions, tp)
		}
	})
}

// awaitLastCommits waits until those of some shards that the instance no longer owns have stopped writing.
func (m *Member) awaitLastCommits(shards []*instance.Host, patience time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for _, shard := range shards {
		if shard.Monitor.Await(ctx, func(s *status.Status) bool { return s.IsOwner || !s.IsWriting }) == nil {
			continue
		}
		shard.Logger.Warn("a shard leaves this instance before its last call or commit has ended, so its next owner repeats that")
		shard.Monitor.FallBehindIfWriting()
	}
}
