package stream

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
)

// F1: other goroutines may put an end to a membership between any two steps of a poll, also when the group's answer is
// there and the poll is about to take it up. Nothing panics; when both calls have returned the consumer is no member
// any more, and with the next subscription it is one again.
func TestMembershipEndsBesideAPoll(t *testing.T) {
	for name, end := range map[string]func(c *consumer) error{
		"Unsubscribe": (*consumer).Unsubscribe,
		"Assign":      func(c *consumer) error { return c.Assign() },
	} {
		for _, again := range []bool{false, true} {
			t.Run(name+map[bool]string{true: " while it joins again"}[again], func(t *testing.T) {
				for at := range 3 { // the Join, the answer to it, the answer to the Sync
					synctest.Test(t, func(t *testing.T) {
						e, c := groupOfOne(t)
						if again {
							_, err := c.Poll(t.Context(), 1)
							noError(t, err)
							noError(t, c.Subscribe("a", "b"))
						}
						ended := make(chan error, 1)
						called := false
						err := pollBeside(c, at, func() {
							called = true
							go func() { ended <- end(c) }()
							synctest.Wait() // it has returned, or waits for the poll
						})
						if !called || err != nil && !errors.Is(err, kafka.ErrNoSubscription) {
							t.Errorf("before step %d: called %v, error %v", at, called, err)
						}
						noError(t, <-ended)
						if n := members(t, e); n != 0 || c.Group().MemberID != "" || len(c.Assignment()) > 0 {
							t.Errorf("before step %d: the group has %d members, and this one is %q and has %v",
								at, n, c.Group().MemberID, c.Assignment())
						}
						noError(t, c.Subscribe("a"))
						_, err = c.Poll(t.Context(), 1)
						noError(t, err)
						if n := members(t, e); n != 1 || len(c.Assignment()) != 2 {
							t.Errorf("before step %d: later the group has %d members, and this one has %v", at, n, c.Assignment())
						}
						noError(t, e.Close())
					})
				}
			})
		}
	}
}
func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// deaf is a listener, with which polls do all that a subscription asks for.
type deaf struct{}

func (deaf) Assigned([]TopicPartition) {}
func (deaf) Revoked([]TopicPartition)  {}
func (deaf) Lost([]TopicPartition)     {}

// groupOfOne returns a consumer that has not polled yet.
func groupOfOne(t *testing.T) (*Engine, *consumer) {
	t.Helper()
	e, err := OpenMemory(nil)
	noError(t, err)
	noError(t, e.Admin().CreateTopic(t.Context(), "a", TopicConfig{Partitions: 2}))
	c, err := e.NewConsumer(t.Context(), ConsumerConfig{Group: "g", Topics: []string{"a"}, Listener: deaf{}, MaxWait: -1})
	noError(t, err)
	return e, c.(*consumer)
}

// pollBeside is a poll that takes the steps of attend, with a call before one of them.
func pollBeside(c *consumer, at int, call func()) error {
	c.polling <- struct{}{}
	defer c.polled()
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
	_, err := c.collect(make([]Record, 1))
	return err
}

// members is how many members the group has.
func members(t *testing.T, e *Engine) int {
	t.Helper()
	gs, err := e.Admin().Groups(t.Context(), "g")
	if errors.Is(err, kafka.ErrUnknownGroup) {
		return 0
	}
	noError(t, err)
	return len(gs[0].Members)
}
