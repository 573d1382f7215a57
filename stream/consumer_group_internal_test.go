package stream

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Another goroutine may end a membership between any two steps of a poll, even when the poll is about to handle a
// response. Nothing panics. Once both calls return the consumer has left the group, and it rejoins with the next
// subscription (F1).
func TestMembershipEndsBesideAPoll(t *testing.T) {
	for name, end := range map[string]func(c *consumer) error{
		"Unsubscribe": (*consumer).Unsubscribe,
		"Assign":      func(c *consumer) error { return c.Assign() },
	} {
		for _, again := range []bool{false, true} {
			t.Run(name+map[bool]string{true: " while it joins again"}[again], func(t *testing.T) {
				for at := range 2 { // the heartbeat that starts a group epoch, and the one that answers its notification
					synctest.Test(t, func(t *testing.T) {
						e, c := groupOfOne(t)
						if again {
							kit.Must(c.Poll(t.Context(), 1))(t)
							kit.Check(t, c.Subscribe("a", "b"))
						}
						ended := make(chan error, 1)
						called := false
						err := pollWithHook(c, at, func() {
							called = true
							go func() { ended <- end(c) }()
							synctest.Wait() // it has returned, or waits for the poll
						})
						if !called || err != nil && !errors.Is(err, kafka.ErrNoSubscription) {
							t.Errorf("before step %d: called %v, error %v", at, called, err)
						}
						kit.Check(t, <-ended)
						if n := memberCount(t, e); n != 0 || c.Group().MemberID != "" || len(c.Assignment()) > 0 {
							t.Errorf("before step %d: the group has %d members, and this one is %q and has %v",
								at, n, c.Group().MemberID, c.Assignment())
						}
						kit.Check(t, c.Subscribe("a"))
						kit.Must(c.Poll(t.Context(), 1))(t)
						if n := memberCount(t, e); n != 1 || len(c.Assignment()) != 2 {
							t.Errorf("before step %d: later the group has %d members, and this one has %v", at, n, c.Assignment())
						}
						kit.Check(t, e.Close())
					})
				}
			})
		}
	}
}

// noopListener does nothing. Having a listener defers all group steps from Subscribe to the polls.
type noopListener struct{}

func (noopListener) Assigned([]TopicPartition) {}
func (noopListener) Revoked([]TopicPartition)  {}
func (noopListener) Lost([]TopicPartition)     {}

// groupOfOne returns a consumer that has not polled yet.
func groupOfOne(t *testing.T) (*Engine, *consumer) {
	t.Helper()
	e := kit.Must(OpenMemory(nil))(t)
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "a", TopicConfig{Partitions: 2}))
	c, err := e.NewConsumer(t.Context(), ConsumerConfig{
		Group: "g", Topics: []string{"a"}, Listener: noopListener{}, MaxWait: -1,
	})
	kit.Check(t, err)
	return e, c.(*consumer)
}

// pollWithHook polls, taking the steps of pollCoordinator, and runs call before step number at.
func pollWithHook(c *consumer, at int, call func()) error {
	c.polling <- struct{}{}
	defer c.endPoll()
	for i := 0; ; i++ {
		step, err := c.nextStep()
		if err != nil {
			return err
		}
		if step == nil {
			break
		}
		if i == at {
			call()
		}
		if err := step(context.Background()); err != nil {
			return err
		}
	}
	_, err := c.readPartitions(make([]Record, 1))
	return err
}

// memberCount returns the number of members in the group.
func memberCount(t *testing.T, e *Engine) int {
	t.Helper()
	gs, err := e.Admin().Groups(t.Context(), "g")
	if errors.Is(err, kafka.ErrUnknownGroup) {
		return 0
	}
	kit.Check(t, err)
	return len(gs[0].Members)
}
