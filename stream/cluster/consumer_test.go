package cluster_test

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A group's second consumer resumes at the first one's committed offset. Nothing is skipped, and uncommitted records
// are redelivered.
func TestCommitAndResume(t *testing.T) { everywhere(t, scenarioCommitAndResume) }

func scenarioCommitAndResume(t *testing.T, c stream.Client, dial func() stream.Client) {
	create(t, c, "t", 1)
	fill(t, c, tp("t", 0), 0, 30)
	cfg := stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true}
	first := newConsumer(t, c, cfg)
	kit.Eq(t, "first poll", values(gather(t, first, 10)), numbers(0, 10))
	kit.Check(t, first.Commit(t.Context()))
	kit.Eq(t, "second poll", values(gather(t, first, 5)), numbers(10, 15)) // not committed
	at := kit.Must(first.Committed(t.Context()))(t)
	kit.Eq(t, "committed", at[tp("t", 0)].Offset, 10)
	g := first.Group()
	if g.Group != "g" || g.MemberID == "" || g.Generation < 0 {
		t.Fatalf("not a member: %+v", g)
	}
	kit.Check(t, first.Close(t.Context()))
	kit.Eq(t, "generation after Close", first.Group().Generation >= 0 && first.Assignment() != nil, false)

	second := newConsumer(t, dial(), cfg)
	kit.Eq(t, "second consumer", values(gather(t, second, 20)), numbers(10, 30))
	rs := gather(t, newResumed(t, second), 0)
	kit.Eq(t, "nothing more", len(rs), 0)
	kit.Check(t, second.CommitOffsets(t.Context(), stream.Offsets{
		tp("t", 0): {Offset: 17, LeaderEpoch: -1, Metadata: "by hand"},
	}))
	at = kit.Must(second.Committed(t.Context(), tp("t", 0)))(t)
	kit.Eq(t, "offset and metadata", [2]any{at[tp("t", 0)].Offset, at[tp("t", 0)].Metadata}, [2]any{17, "by hand"})
	kit.Check(t, second.Close(t.Context()))

	third := newConsumer(t, c, cfg)
	got := gather(t, third, 13)
	kit.Eq(t, "third consumer", values(got), numbers(17, 30))
	kit.Check(t, third.CommitRecords(t.Context(), got[3], got[1]))
	kit.Eq(t, "CommitRecords", kit.Must(third.Committed(t.Context()))(t)[tp("t", 0)].Offset, 21)
	kit.Check(t, third.Close(t.Context()))
	_, err := third.Poll(t.Context(), 1)
	kit.ErrorOf(t, "closed", err, stream.ErrClosed)
}

// newResumed returns c. Pausing and resuming changes nothing.
func newResumed(t testing.TB, c stream.Consumer) stream.Consumer {
	t.Helper()
	c.Pause(c.Assignment()...)
	kit.Eq(t, "paused", c.Paused(), c.Assignment())
	c.Resume(c.Assignment()...)
	kit.Eq(t, "resumed", len(c.Paused()), 0)
	return c
}

// The automatic commit in Close covers the finished records, and so not one whose loop body exited early. A Commit in the
// body covers that one.
func TestAutomaticCommits(t *testing.T) { everywhere(t, scenarioAutomaticCommits) }

func scenarioAutomaticCommits(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	fill(t, c, tp("t", 0), 0, 20)
	cfg := stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest}
	leave := func(at string, commit bool) []string {
		co := newConsumer(t, c, cfg)
		var got []string
		for r, err := range co.Records(t.Context()) {
			kit.Check(t, err)
			got = append(got, string(r.Value))
			if string(r.Value) == at {
				if commit {
					kit.Check(t, co.Commit(t.Context()))
				}
				break
			}
		}
		kit.Check(t, co.Close(t.Context()))
		return got
	}
	kit.Eq(t, "first loop", leave("4", false), numbers(0, 5))
	kit.Eq(t, "second loop", leave("9", true), numbers(4, 10))
	co := newConsumer(t, c, cfg)
	kit.Eq(t, "polled", values(gather(t, co, 5)), numbers(10, 15))
	kit.Must(co.PollInto(t.Context(), nil))(t)
	kit.Check(t, co.Close(t.Context()))
	co = newConsumer(t, c, cfg)
	kit.Eq(t, "the rest", values(gather(t, co, 5)), numbers(15, 20))
	kit.Check(t, co.Close(t.Context()))
}

// The next read call of any kind returns the records that a loop fetched but did not yield.
func TestLoopLeavesNothingBehind(t *testing.T) { everywhere(t, scenarioLoop) }

func scenarioLoop(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	fill(t, c, tp("t", 0), 0, 20)
	co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	kit.Check(t, co.Assign(tp("t", 0)))
	var got []string
	for range 2 {
		for r, err := range co.Records(t.Context()) {
			kit.Check(t, err)
			got = append(got, string(r.Value))
			if len(got)%5 == 0 {
				break
			}
		}
		kit.Eq(t, "position", kit.Must(co.Position(tp("t", 0)))(t), int64(len(got)))
	}
	got = append(got, values(gather(t, co, 10))...)
	kit.Eq(t, "records", got, numbers(0, 20))
	kit.Check(t, co.Close(t.Context()))
}

// A consumer can seek by offset, by time and to either end. A paused partition returns no records and loses none.
func TestSeek(t *testing.T) { everywhere(t, scenarioSeek) }

func scenarioSeek(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 2)
	p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	for i := range 20 {
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{
			Topic: "t", Partition: int32(i % 2), Value: []byte(strconv.Itoa(i)), Timestamp: time.UnixMilli(int64(1000 + i)),
		}))(t)
	}
	kit.Check(t, p.Close(t.Context()))
	even, odd := tp("t", 0), tp("t", 1)
	co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	kit.ErrorOf(t, "not assigned", co.Seek(even, 0), stream.ErrNotAssigned)
	_, err := co.Poll(t.Context(), 1)
	kit.ErrorOf(t, "no subscription", err, stream.ErrNoSubscription)
	kit.ErrorOf(t, "unknown partition", co.Assign(tp("t", 2)), stream.ErrUnknownTopic)
	kit.Check(t, co.Assign(even))
	kit.Eq(t, "position at first", kit.Must(co.Position(even))(t), int64(0))
	kit.Check(t, co.Seek(even, 7))
	kit.Eq(t, "after Seek", values(gather(t, co, 3)), []string{"14", "16", "18"})
	kit.Check(t, co.SeekToTime(t.Context(), time.UnixMilli(1009)))
	kit.Eq(t, "after SeekToTime", values(gather(t, co, 2)), []string{"10", "12"})
	kit.Check(t, co.SeekToStart())
	kit.Eq(t, "after SeekToStart", values(gather(t, co, 1)), []string{"0"})
	kit.Check(t, co.Assign(even, odd)) // even keeps its position
	kit.Eq(t, "kept position", kit.Must(co.Position(even))(t), int64(1))
	co.Pause(even)
	kit.Eq(t, "odd alone", values(gather(t, co, 10)), []string{"1", "3", "5", "7", "9", "11", "13", "15", "17", "19"})
	co.Resume(even)
	kit.Eq(t, "even again", values(gather(t, co, 2)), []string{"2", "4"})
	kit.Check(t, co.SeekToEnd(even))
	kit.Eq(t, "end", kit.Must(co.Position(even))(t), int64(10))
	kit.Check(t, co.Seek(odd, 9))
	kit.Eq(t, "last", values(gather(t, co, 1)), []string{"19"})
	kit.Check(t, co.SeekToTime(t.Context(), time.UnixMilli(5000), odd)) // later than every record: the end
	kit.Eq(t, "no such time", kit.Must(co.Position(odd))(t), int64(10))
	kit.Check(t, co.Seek(odd, 1000)) // past the end: the reset policy applies
	kit.Eq(t, "reset", values(gather(t, co, 1)), []string{"1"})
	kit.Check(t, co.Close(t.Context()))
}

// A loop body that pauses a partition gets no more of its records. After Resume it gets those already fetched.
func TestPauseInLoop(t *testing.T) { everywhere(t, scenarioPauseInLoop) }

func scenarioPauseInLoop(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 2)
	fill(t, c, tp("t", 0), 0, 50)
	fill(t, c, tp("t", 1), 50, 60)
	co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	kit.Check(t, co.Assign(tp("t", 0), tp("t", 1)))
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	var zero, one []string
	for r, err := range co.Records(ctx) {
		kit.Check(t, err)
		if r.Partition == 1 {
			one = append(one, string(r.Value))
		} else {
			zero = append(zero, string(r.Value))
		}
		if len(zero) == 5 {
			co.Pause(tp("t", 0))
		}
		if len(zero) >= 5 && len(one) == 10 {
			break
		}
	}
	kit.Eq(t, "before the pause", zero, numbers(0, 5))
	co.Resume(tp("t", 0))
	kit.Eq(t, "after Resume", values(gather(t, co, 45)), numbers(5, 50))
	kit.Check(t, co.Close(t.Context()))
}

// A poll returns without an error after MaxWait, and with one when its context ends. Neither moves a position.
func TestPollWaits(t *testing.T) { everywhere(t, scenarioPollWaits) }

func scenarioPollWaits(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	co := newConsumer(t, c, stream.ConsumerConfig{Reset: stream.ResetEarliest, MaxWait: 20 * time.Millisecond})
	kit.Check(t, co.Assign(tp("t", 0)))
	for range 3 {
		rs := kit.Must(co.Poll(t.Context(), 1))(t)
		kit.Eq(t, "records of an empty topic", len(rs), 0)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := co.Poll(ctx, 1)
	kit.ErrorOf(t, "ended context", err, context.Canceled)
	fill(t, c, tp("t", 0), 0, 1)
	kit.Eq(t, "records", values(gather(t, co, 1)), []string{"0"})
	kit.Check(t, co.Close(t.Context()))
}

// With ResetNone, a partition without a committed offset causes an error that names it.
func TestResetNone(t *testing.T) { everywhere(t, scenarioResetNone) }

func scenarioResetNone(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	fill(t, c, tp("t", 0), 0, 5)
	co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Reset: stream.ResetNone, ManualCommit: true})
	kit.Check(t, co.Assign(tp("t", 0)))
	_, err := co.Poll(t.Context(), 1)
	kit.ErrorOf(t, "nothing committed", err, stream.ErrNoOffset)
	kit.Check(t, co.Seek(tp("t", 0), 3))
	kit.Eq(t, "after Seek", values(gather(t, co, 1)), []string{"3"})
	kit.Check(t, co.Commit(t.Context())) // as a non-member: the group is empty
	kit.Check(t, co.Close(t.Context()))
	co = newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetNone})
	kit.Eq(t, "a member goes on there", values(gather(t, co, 1)), []string{"4"})
	kit.Check(t, co.Close(t.Context()))
	co = newConsumer(t, c, stream.ConsumerConfig{Group: "new", Topics: []string{"t"}, Reset: stream.ResetNone, MaxWait: hang})
	_, err = co.Poll(t.Context(), 1)
	kit.ErrorOf(t, "nothing committed by the group", err, stream.ErrNoOffset)
	kit.Check(t, co.Close(t.Context()))
}

// A pattern subscribes to every topic whose whole name matches, and to no other.
func TestSubscribeRegexp(t *testing.T) { everywhere(t, scenarioSubscribeRegexp) }

func scenarioSubscribeRegexp(t *testing.T, c stream.Client, _ func() stream.Client) {
	for i, topic := range []string{"in-1", "in-2", "in-1-other", "not-in-1"} {
		create(t, c, topic, 1)
		fill(t, c, tp(topic, 0), i, i+1)
	}
	co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest})
	kit.Check(t, co.SubscribeRegexp(regexp.MustCompile(`in-\d`)))
	vs := values(gather(t, co, 2))
	slices.Sort(vs)
	kit.Eq(t, "records", vs, []string{"0", "1"})
	kit.Eq(t, "assignment", co.Assignment(), []stream.TopicPartition{tp("in-1", 0), tp("in-2", 0)})
	kit.Check(t, co.Unsubscribe())
	kit.Eq(t, "assignment after Unsubscribe", len(co.Assignment()), 0)
	kit.Check(t, co.Close(t.Context()))
}

// Topics are created, described, given more partitions and deleted. Invalid requests return specific errors.
func TestTopics(t *testing.T) { everywhere(t, scenarioTopics) }

func scenarioTopics(t *testing.T, c stream.Client, _ func() stream.Client) {
	a := c.Admin()
	kit.ErrorOf(t, "name", a.CreateTopic(t.Context(), "no/name", stream.TopicConfig{}), stream.ErrInvalidTopic)
	kit.ErrorOf(t, "partitions", a.CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: -1}), stream.ErrInvalidPartitions)
	create(t, c, "t", 2)
	kit.ErrorOf(t, "again", a.CreateTopic(t.Context(), "t", stream.TopicConfig{}), stream.ErrTopicExists)
	create(t, c, "a", 1)
	var names []string
	for _, i := range kit.Must(a.Topics(t.Context()))(t) {
		names = append(names, i.Name)
	}
	kit.Eq(t, "topics", names, []string{"a", "t"})
	before := kit.Must(a.Topics(t.Context(), "t"))(t)[0]
	kit.Eq(t, "partitions", before.Partitions, 2)
	kit.Check(t, a.AddPartitions(t.Context(), "t", 4))
	kit.Eq(t, "partitions", kit.Must(a.Topics(t.Context(), "t"))(t)[0].Partitions, 4)
	kit.ErrorOf(t, "fewer", a.AddPartitions(t.Context(), "t", 1), stream.ErrInvalidPartitions)
	fill(t, c, tp("t", 3), 0, 3)
	fill(t, c, tp("t", 3), 3, 4)
	start, end := kit.Must(a.StartOffsets(t.Context(), tp("t", 3)))(t), kit.Must(a.EndOffsets(t.Context(),
		tp("t", 3), tp("t", 0)))(t)
	kit.Eq(t, "start, ends", []int64{start[tp("t", 3)].Offset, end[tp("t", 3)].Offset, end[tp("t", 0)].Offset},
		[]int64{0, 4, 0})
	late := kit.Must(a.OffsetsForTime(t.Context(), time.Now().Add(time.Hour), tp("t", 3)))(t)
	kit.Eq(t, "offsets of the future", len(late), 0)
	early := kit.Must(a.OffsetsForTime(t.Context(), time.UnixMilli(1), tp("t", 3), tp("t", 0)))(t)
	kit.Eq(t, "offsets of the past", slices.Collect(maps.Keys(early)), []stream.TopicPartition{tp("t", 3)})
	_, err := a.EndOffsets(t.Context(), tp("missing", 0))
	kit.ErrorOf(t, "missing", err, stream.ErrUnknownTopic)

	kit.Check(t, a.DeleteTopic(t.Context(), "t"))
	kit.ErrorOf(t, "deleted already", a.DeleteTopic(t.Context(), "t"), stream.ErrUnknownTopic)
	_, err = a.Topics(t.Context(), "t")
	kit.ErrorOf(t, "deleted", err, stream.ErrUnknownTopic)
	create(t, c, "t", 1)
	if kit.Must(a.Topics(t.Context(), "t"))(t)[0].ID == before.ID {
		t.Fatal("a topic's second life has the ID of the first")
	}
}
