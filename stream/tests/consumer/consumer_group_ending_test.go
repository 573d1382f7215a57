package consumer_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Another goroutine may end a membership between any two steps of a poll, even when the poll is about to handle a
// response. Nothing panics. Once both calls return the consumer has left the group, and it rejoins with the next
// subscription (F1).
func TestMembershipEndsBesideAPoll(t *testing.T) {
	for name, end := range map[string]func(c stream.Consumer) error{
		"Unsubscribe": stream.Consumer.Unsubscribe,
		"Assign":      func(c stream.Consumer) error { return c.Assign() },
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
						err := pollWithHook(t, e, c, at, func() {
							called = true
							go func() { ended <- end(c) }()
							synctest.Wait() // it has returned, or waits for the poll
						})
						if !called || err != nil && !errors.Is(err, stream.ErrNoSubscription) {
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

func (noopListener) Assigned([]stream.TopicPartition) {}
func (noopListener) Revoked([]stream.TopicPartition)  {}
func (noopListener) Lost([]stream.TopicPartition)     {}

// groupOfOne returns a consumer that has not polled yet.
func groupOfOne(t *testing.T) (*stream.Engine, stream.Consumer) {
	t.Helper()
	e := kit.Must(stream.OpenMemory(nil))(t)
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{Partitions: 2}))
	c, err := e.NewConsumer(t.Context(), stream.ConsumerConfig{
		Group: "g", Topics: []string{"a"}, Listener: noopListener{}, MaxWait: -1,
	})
	kit.Check(t, err)
	return e, c
}

// pollWithHook polls, and runs call before the group step number at.
func pollWithHook(t *testing.T, e *stream.Engine, c stream.Consumer, at int, call func()) error {
	steps := 0
	internals.Broker(e).Injection.BeforeGroupStep = func() {
		if steps == at {
			call()
		}
		steps++
	}
	defer func() { internals.Broker(e).Injection.BeforeGroupStep = nil }()
	_, err := c.Poll(t.Context(), 1)
	return err
}

// memberCount returns the number of members in the group.
func memberCount(t *testing.T, e *stream.Engine) int {
	t.Helper()
	gs, err := e.Admin().Groups(t.Context(), "g")
	if errors.Is(err, stream.ErrUnknownGroup) {
		return 0
	}
	kit.Check(t, err)
	return len(gs[0].Members)
}
