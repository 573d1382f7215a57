package stream_test

import (
	"regexp"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// E5: who begins at the end, and fails with its first records in hand, leaves them to the next owner: where the group
// has begun is committed before anything is handed over.
func TestRecordsInHandOfAMemberThatBeganAtTheEnd(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 0, 3)
		c := stream.ConsumerConfig{Reset: fromTheEnd, MaxPollInterval: limit, CommitInterval: forever}
		a := newMember(t, eng, c)
		a.turn(t)
		fill(t, eng, tp("a", 0), 3, 4)
		a.turn(t)
		testkit.Eq(t, "in hand", a.read(), numbers(3, 4))
		c.MaxPollInterval = forever
		b := newMember(t, eng, c)
		fill(t, eng, tp("a", 0), 4, 7)
		time.Sleep(2 * limit)
		settle(t, eng, b)
		testkit.Eq(t, "read by the next owner", b.read(), numbers(3, 7))
	})
}

// A partition that is added while its topic is subscribed to is read from its first record, also if the only member was
// out of the group meanwhile.
func TestPartitionAddedBeforeAMemberIsOut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		for _, topic := range []string{"a", "b.0"} {
			create(t, eng, topic, 1)
		}
		named := newMember(t, eng, stream.ConsumerConfig{Reset: fromTheEnd, MaxPollInterval: limit})
		matching := newConsumer(t, eng, stream.ConsumerConfig{Group: "p", MaxPollInterval: limit})
		testkit.Check(t, matching.SubscribeRegexp(regexp.MustCompile(`b\..`)))
		for _, c := range []stream.Consumer{named, matching} {
			testkit.Eq(t, "at the end", poll(t, c, 0), []string{})
		}
		testkit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 2))
		create(t, eng, "b.1", 1)
		fill(t, eng, tp("a", 1), 0, 5)
		fill(t, eng, tp("b.1", 0), 0, 5)
		time.Sleep(2 * limit)
		for _, c := range []stream.Consumer{named, matching} {
			_, err := c.Poll(t.Context(), 0)
			wantErr(t, err, stream.ErrTimeout)
			testkit.Eq(t, "of the new partition", poll(t, c, 0), numbers(0, 5))
		}
	})
}

// Who subscribes to a topic that is there, and asks for the latest records, does not get the earlier ones, though the
// topic is younger than the group.
func TestLatestOfATopicThatWasThere(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		m := newMember(t, eng, stream.ConsumerConfig{Reset: fromTheEnd})
		m.turn(t)
		create(t, eng, "b", 1)
		fill(t, eng, tp("b", 0), 0, 10)
		m.turn(t)
		testkit.Check(t, m.Subscribe("a", "b"))
		settle(t, eng, m)
		fill(t, eng, tp("b", 0), 10, 12)
		m.turn(t)
		testkit.Eq(t, "read", m.read(), numbers(10, 12))
	})
}

// What is not subscribed to any more is not read any more, also while the group has something else to do and the member
// still has it.
func TestNothingOfWhatIsNotSubscribedToAnyMore(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		create(t, eng, "b", 2)
		both := stream.ConsumerConfig{Topics: []string{"a", "b"}}
		m, other := newMember(t, eng, both), newMember(t, eng, both)
		settle(t, eng, m, other)
		late := newMember(t, eng, both)
		m.turn(t) // has joined, and the other one is at work
		for _, p := range append(partitionsOf("a", 0, 2), partitionsOf("b", 0, 2)...) {
			fill(t, eng, p, 0, 1)
		}
		keep := "a"
		if m.Assignment()[0].Topic == "a" {
			keep = "b"
		}
		testkit.Check(t, m.Subscribe(keep))
		for range 3 {
			for _, r := range m.turn(t) {
				testkit.Eq(t, "topic", r.Topic, keep)
			}
		}
		testkit.Eq(t, "state", groupOf(t, eng).State, "PreparingRebalance")
		testkit.Check(t, m.Subscribe("a", "b"))
		settle(t, eng, m, other, late)
		testkit.Eq(t, "read in the end", len(m.read())+len(other.read())+len(late.read()), 4)
	})
}

// A static member that is away while the engine is started again and its topic gets a partition reads that one from its
// first record.
func TestPartitionAddedWhileAStaticMemberIsAway(t *testing.T) {
	inTime(t, func(t *testing.T, g *timed) {
		create(t, g.eng, "a", 2)
		c := stream.ConsumerConfig{InstanceID: "x", Reset: fromTheEnd, ManualCommit: true}
		settle(t, g.eng, newMember(t, g.eng, c))
		g.reopen()
		testkit.Check(t, g.eng.Admin().AddPartitions(t.Context(), "a", 3))
		fill(t, g.eng, tp("a", 2), 0, 3)
		m := newMember(t, g.eng, c)
		settle(t, g.eng, m)
		testkit.Eq(t, "read", m.read(), numbers(0, 3))
	})
}
