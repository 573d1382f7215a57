package stream_test

import (
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A member that is out since it did not poll hears of it from its next poll, once, though it subscribes in between, as
// often as it likes: what it has in hand is somebody else's.
func TestSubscribeKeepsAnEvictionForThePoll(t *testing.T) {
	for name, open := range map[string]func(testing.TB, *stream.Engine, stream.ConsumerConfig) *member{
		"without a listener": newMember, "with a listener": newListener,
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				create(t, eng, "a", 1)
				create(t, eng, "b", 1)
				fill(t, eng, tp("a", 0), 0, 3)
				m := open(t, eng, stream.ConsumerConfig{MaxPollInterval: limit, CommitInterval: forever})
				testkit.Must(m.Poll(t.Context(), 2))(t)
				id := m.Group().MemberID
				time.Sleep(2 * limit)
				for _, topics := range [][]string{{"a"}, {"a", "b"}, {"a"}} {
					testkit.Check(t, m.Subscribe(topics...))
				}
				_, err := m.Poll(t.Context(), 1)
				var late *stream.PollTimeoutError
				if !errors.As(err, &late) {
					t.Fatalf("error %v", err)
				}
				testkit.Eq(t, "error", *late, stream.PollTimeoutError{
					Member: id, TopicPartition: tp("a", 0), Offset: 1, Elapsed: late.Elapsed, Limit: limit,
				})
				settle(t, eng, m)
				testkit.Eq(t, "assignment", m.Assignment(), []stream.TopicPartition{tp("a", 0)})
				testkit.Eq(t, "read", m.read(), numbers(0, 3)) // nothing was committed
			})
		})
	}
}
