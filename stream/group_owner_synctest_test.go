package stream_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// E1, E5: what has gone to another member is committed by that one. A worker that is late, with the last record that
// its member had read, would pass the others over.
func TestMemberCommitsOnlyWhatItHas(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		create(t, eng, "out", 1)
		c := stream.ConsumerConfig{ManualCommit: true}
		a := newMember(t, eng, c)
		fill(t, eng, tp("a", 0), 0, 10)
		fill(t, eng, tp("a", 1), 0, 10)
		rs := a.turn(t)
		b := newMember(t, eng, c)
		settle(t, eng, a, b)
		moved := b.Assignment()[0]
		var late stream.Record
		for _, r := range rs {
			if r.Partition == moved.Partition {
				late = r
			}
		}
		testkit.Eq(t, "the late record", late.Offset, 9)
		wantErr(t, a.CommitRecords(t.Context(), late), stream.ErrNotAssigned)
		wantErr(t, a.CommitOffsets(t.Context(), offsetAt(moved, 10)), stream.ErrNotAssigned)
		told := make(chan error)
		a.CommitAsync(offsetAt(moved, 10), func(_ stream.Offsets, err error) { told <- err })
		wantErr(t, <-told, stream.ErrNotAssigned)
		p := txnProducer(t, eng, "x")
		tx := begin(t, p)
		put(t, tx, tp("out", 0), "from a record that is somebody else's")
		wantAbort(t, tx.SendOffsets(t.Context(), a.Group(), offsetAt(moved, 10)), stream.ErrNotAssigned)
		wantAbort(t, tx.Commit(t.Context()), stream.ErrNotAssigned)
		testkit.Check(t, tx.Abort(t.Context()))
		testkit.Eq(t, "committed", committed(t, b, moved), -1)
		testkit.Check(t, a.CommitOffsets(t.Context(), offsetAt(a.Assignment()[0], 10)))
		testkit.Check(t, b.CommitOffsets(t.Context(), offsetAt(moved, 10)))
	})
}

// E5: a record of a topic that was deleted says nothing of the topic that has its name now.
func TestRecordOfADeletedTopicIsNotCommitted(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		create(t, eng, "b", 1)
		fill(t, eng, tp("a", 0), 0, 10)
		fill(t, eng, tp("b", 0), 0, 10)
		m := newMember(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}, ManualCommit: true})
		rs := m.turn(t)
		testkit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
		wantErr(t, m.CommitRecords(t.Context(), rs[7]), stream.ErrUnknownTopic)
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 10, 20)
		wantErr(t, m.CommitRecords(t.Context(), rs[7]), stream.ErrUnknownTopic)
		testkit.Check(t, m.Commit(t.Context())) // of what there is
		testkit.Eq(t, "committed in b", committed(t, m, tp("b", 0)), 10)
		testkit.Check(t, m.Close(t.Context()))
		m = newMember(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}})
		testkit.Eq(t, "the new topic", poll(t, m, 0), numbers(10, 20))
	})
}
