package processor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// sessionTimeout is how long a cluster waits for an owner that has died.
const sessionTimeout = 10 * time.Second

// election is an instance's membership in the processor's group. The group gives all partitions of the inputs to one member, so its
// offsets and its lag are those of any group. The member reads no records, and so can poll whatever the handlers do.
type election struct {
	host       *host
	membership status.Membership

	ctx  context.Context // ends with the membership
	end  context.CancelCauseFunc
	won  context.Context // ends when the instance gets partitions
	win  context.CancelFunc
	done chan struct{}
}

// groupTopics returns the topics to which an instance subscribes.
func (h *host) groupTopics(p *status.Program) []string {
	if len(p.Inputs) == 0 {
		return []string{h.Config.LateTopic()} // which stays empty then, so the group has no lag
	}
	return p.Inputs
}

func (h *host) groupConfig(p *status.Program, assignor stream.Assignor, listener stream.RebalanceListener) stream.ConsumerConfig {
	return stream.ConsumerConfig{
		Group: h.Config.Name, Topics: h.groupTopics(p), Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, ManualCommit: true,
		SessionTimeout: sessionTimeout, Assignors: []stream.Assignor{assignor}, Listener: listener,
	}
}

// joinElection joins the processor's group, without waiting for the election. The membership outlasts ctx, for the owner's last commit.
func joinElection(ctx context.Context, h *host, p *status.Program) (*election, error) {
	e := &election{host: h, done: make(chan struct{}), membership: status.NewMembership(nil)}
	var err error
	e.membership.Consumer, err = h.Client.NewConsumer(ctx, h.groupConfig(p, oneOwner{h.Config.LateTopic()}, e))
	if err != nil {
		return nil, h.explainGroup(err)
	}
	e.ctx, e.end = context.WithCancelCause(context.WithoutCancel(ctx))
	e.won, e.win = context.WithCancel(context.Background())
	go func() {
		defer close(e.done)
		e.end(h.explainGroup(e.poll()))
	}()
	return e, nil
}

func (h *host) explainGroup(err error) error {
	if errors.Is(err, stream.ErrInconsistentProtocol) {
		return fmt.Errorf("a queue or a consumer group is named %s too, so the processor needs another Name: %w", h.Config.Name, err)
	}
	return err
}

func (e *election) poll() error {
	// A listener hears nothing of an election that its member has lost, so the group is asked until it has an owner.
	for wait := poll.FirstWait; e.won.Err() == nil && !e.hasOtherOwner(); wait = min(2*wait, poll.LongestCheck) {
		if _, err := poll.For(e.ctx, e.membership.Consumer, 1, wait); err != nil && !backOff(e.ctx, err) {
			return err
		}
	}
	e.host.Monitor.CloseElection()
	return stayInGroup(e.ctx, e.membership.Consumer)
}

// stayInGroup polls a member whose partitions are paused, until ctx ends or it fails.
func stayInGroup(ctx context.Context, member stream.Consumer) error {
	for _, err := range member.Records(ctx) {
		if err != nil && !backOff(ctx, err) {
			return err
		}
	}
	return fault.ErrNotOwner
}

// backOff pauses if an error is retriable. It reports whether the caller should retry.
func backOff(ctx context.Context, err error) bool {
	return stream.IsRetriable(err) && chans.Sleep(ctx, instance.RetryBackoff.First)
}

func (e *election) hasOtherOwner() bool {
	own := e.membership.Consumer.Group()
	if own.Generation < 0 {
		return false
	}
	groups, err := e.host.Admin.Groups(client.WithoutLag(e.ctx), own.Group)
	return err == nil && slices.ContainsFunc(groups[0].Members, func(m stream.MemberInfo) bool {
		return m.MemberID != own.MemberID && len(m.Assignment) > 0
	})
}

func (e *election) Assigned(tps []stream.TopicPartition) {
	e.membership.Consumer.Pause(tps...)
	e.host.Monitor.WinElection()
	chans.Signal(e.membership.Assigned)
	e.win()
}

func (e *election) Revoked([]stream.TopicPartition) { e.end(fault.ErrNotOwner) }
func (e *election) Lost([]stream.TopicPartition)    { e.end(fault.ErrNotOwner) }

func (e *election) leave() {
	e.end(fault.ErrNotOwner)
	<-e.done
	poll.Close(e.membership.Consumer)
	e.win()
	e.host.Monitor.LeaveElection()
}

// oneOwner is the assignor. It prefers a member with inputs, then the present owner, and then the first member by id.
type oneOwner struct{ lateTopic string }

func (oneOwner) Name() string      { return kafka.ProcessorAssignor }
func (oneOwner) Cooperative() bool { return true }

func (o oneOwner) Assign(members []stream.GroupMember, partitions map[string]int32) map[string][]stream.TopicPartition {
	if len(members) == 0 {
		return nil
	}
	owner := members[0]
	for _, m := range members[1:] {
		if o.isBetterOwner(m, owner) {
			owner = m
		}
	}
	var all []stream.TopicPartition
	for _, topic := range owner.Topics {
		all = append(all, poll.Partitions(topic, int(partitions[topic]))...)
	}
	return map[string][]stream.TopicPartition{owner.ID: all}
}

func (o oneOwner) hasInputs(m stream.GroupMember) bool {
	return !slices.Equal(m.Topics, []string{o.lateTopic})
}

func (o oneOwner) isBetterOwner(m, other stream.GroupMember) bool {
	owns, otherOwns := len(m.Owned) > 0, len(other.Owned) > 0
	switch {
	case o.hasInputs(m) != o.hasInputs(other) && !sabotage.On(sabotage.PassiveStaysOwner):
		return o.hasInputs(m)
	case owns != otherOwns:
		return owns
	case owns && m.Generation != other.Generation: // the other has been away, and does not know that it was replaced
		return m.Generation > other.Generation
	}
	return m.ID < other.ID
}
