package election

import (
	"context"
	"slices"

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

// Election is an instance's membership in the processor's group. The group gives all partitions of the inputs to one member, so its
// offsets and its lag are those of any group. The member reads no records, and so can poll whatever the handlers do.
type Election struct {
	host       *instance.Host
	membership status.Membership

	ctx  context.Context // ends with the membership
	end  context.CancelCauseFunc
	won  context.Context // ends when the instance gets partitions
	win  context.CancelFunc
	done chan struct{}
}

// Join joins the processor's group, without waiting for the election. The membership outlasts ctx, for the owner's last commit.
func Join(ctx context.Context, h *instance.Host, p *status.Program) (*Election, error) {
	e := &Election{host: h, done: make(chan struct{}), membership: status.NewMembership(nil)}
	var err error
	e.membership.Consumer, err = h.Client.NewConsumer(ctx, groupConfig(h, p, oneOwner{h.Config.LateTopic()}, e))
	if err != nil {
		return nil, explainGroup(h, err)
	}
	e.ctx, e.end = context.WithCancelCause(context.WithoutCancel(ctx))
	e.won, e.win = context.WithCancel(context.Background())
	go func() {
		defer close(e.done)
		e.end(explainGroup(h, e.poll()))
	}()
	return e, nil
}

// Context returns a context that ends with the membership. Its cause says why.
func (e *Election) Context() context.Context { return e.ctx }

// Won returns a context that ends when the instance has become the owner, or has left.
func (e *Election) Won() context.Context { return e.won }

// Membership returns what the winner needs of the group.
func (e *Election) Membership() status.Membership { return e.membership }

func (e *Election) poll() error {
	// A listener hears nothing of an election that its member has lost, so the group is asked until it has an owner.
	for wait := poll.FirstWait; e.won.Err() == nil && !e.hasOtherOwner(); wait = min(2*wait, poll.LongestCheck) {
		if _, err := poll.For(e.ctx, e.membership.Consumer, 1, wait); err != nil && !backOff(e.ctx, err) {
			return err
		}
	}
	e.host.Monitor.CloseElection()
	return stayInGroup(e.ctx, e.membership.Consumer)
}

func (e *Election) hasOtherOwner() bool {
	own := e.membership.Consumer.Group()
	if own.Generation < 0 {
		return false
	}
	groups, err := e.host.Admin.Groups(client.WithoutLag(e.ctx), own.Group)
	return err == nil && slices.ContainsFunc(groups[0].Members, func(m stream.MemberInfo) bool {
		return m.MemberID != own.MemberID && len(m.Assignment) > 0
	})
}

func (e *Election) Assigned(tps []stream.TopicPartition) {
	e.membership.Consumer.Pause(tps...)
	e.host.Monitor.WinElection()
	chans.Signal(e.membership.Assigned)
	e.win()
}

func (e *Election) Revoked([]stream.TopicPartition) { e.end(fault.ErrNotOwner) }
func (e *Election) Lost([]stream.TopicPartition)    { e.end(fault.ErrNotOwner) }

// Leave leaves the group, which lets another instance win.
func (e *Election) Leave() {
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
