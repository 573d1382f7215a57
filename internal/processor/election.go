package processor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// sessionTimeout is how long a cluster waits for an owner that has died.
const sessionTimeout = 10 * time.Second

// errNotOwner means that another instance may be the owner now.
var errNotOwner = errors.New("this instance is no longer the owner")

// election is an instance's membership in the processor's group. The group gives all partitions of the inputs to one member, so its
// offsets and its lag are those of any group. The member reads no records, and so can poll whatever the handlers do.
type election struct {
	host     *host
	consumer stream.Consumer

	ctx  context.Context // ends with the membership
	end  context.CancelCauseFunc
	won  context.Context // ends when the instance gets partitions
	win  context.CancelFunc
	done chan struct{}
	// assigned is signalled each time that the instance gets partitions.
	assigned chan struct{}
}

// joinElection joins the processor's group, without waiting for the election. The membership outlasts ctx, for the owner's last commit.
func joinElection(ctx context.Context, h *host, p *program) (*election, error) {
	topics := slices.Sorted(maps.Keys(p.inputs))
	if len(topics) == 0 {
		topics = []string{h.config.lateTopic()} // which stays empty then, so the group has no lag
	}
	e := &election{host: h, done: make(chan struct{}), assigned: make(chan struct{}, 1)}
	var err error
	e.consumer, err = h.client.NewConsumer(ctx, stream.ConsumerConfig{
		Group: h.config.Name, Topics: topics, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, ManualCommit: true,
		SessionTimeout: sessionTimeout, Assignors: []stream.Assignor{oneOwner{h.config.lateTopic()}}, Listener: e,
	})
	if err != nil {
		return nil, e.explain(err)
	}
	e.ctx, e.end = context.WithCancelCause(context.WithoutCancel(ctx))
	e.won, e.win = context.WithCancel(context.Background())
	go func() {
		defer close(e.done)
		e.end(e.explain(e.poll()))
	}()
	return e, nil
}

func (e *election) explain(err error) error {
	if errors.Is(err, stream.ErrInconsistentProtocol) {
		return fmt.Errorf("a queue or a consumer group is named %s too, so the processor needs another Name: %w", e.host.config.Name, err)
	}
	return err
}

func (e *election) poll() error {
	// A listener hears nothing of an election that its member has lost, so the group is asked until it has an owner.
	for wait := poll.FirstWait; e.won.Err() == nil && !e.hasOtherOwner(); wait = min(2*wait, poll.LongestCheck) {
		if _, err := poll.For(e.ctx, e.consumer, 1, wait); err != nil && !e.backOff(err) {
			return err
		}
	}
	e.host.board.publish(func(s *status) { s.isStandby = !s.isOwner })

	for _, err := range e.consumer.Records(e.ctx) {
		if err != nil && !e.backOff(err) {
			return err
		}
	}
	return errNotOwner
}

// backOff pauses if an error is retriable. It reports whether the caller should retry.
func (e *election) backOff(err error) bool {
	return stream.IsRetriable(err) && chans.Sleep(e.ctx, retryBackoff.First)
}

func (e *election) hasOtherOwner() bool {
	own := e.consumer.Group()
	if own.Generation < 0 {
		return false
	}
	groups, err := e.host.admin.Groups(e.ctx, own.Group)
	return err == nil && slices.ContainsFunc(groups[0].Members, func(m stream.MemberInfo) bool {
		return m.MemberID != own.MemberID && len(m.Assignment) > 0
	})
}

func (e *election) Assigned(tps []stream.TopicPartition) {
	e.consumer.Pause(tps...)
	e.host.board.publish(func(s *status) {
		s.isOwner = true
		s.isStandby = false
	})
	chans.Signal(e.assigned)
	e.win()
}

func (e *election) Revoked([]stream.TopicPartition) { e.end(errNotOwner) }
func (e *election) Lost([]stream.TopicPartition)    { e.end(errNotOwner) }

func (e *election) leave() {
	e.end(errNotOwner)
	<-e.done
	poll.Close(e.consumer)
	e.win()
	e.host.board.publish(func(s *status) {
		s.isOwner = false
		s.isStandby = false
	})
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
	case o.hasInputs(m) != o.hasInputs(other) && !sabotage.On(sabotage.GuestStaysOwner):
		return o.hasInputs(m)
	case owns != otherOwns:
		return owns
	case owns && m.Generation != other.Generation: // the other has been away, and does not know that it was replaced
		return m.Generation > other.Generation
	}
	return m.ID < other.ID
}
