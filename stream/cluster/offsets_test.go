package cluster_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A leader epoch that the application has left out is stored as -1 on a cluster, on every path.
func TestEpochThatWasLeftOut(t *testing.T) { everywhere(t, scenarioEpochThatWasLeftOut) }

func scenarioEpochThatWasLeftOut(t *testing.T, c stream.Client, _ func() stream.Client) {
	ctx, in := t.Context(), tp("t", 0)
	create(t, c, "t", 1)
	fill(t, c, in, 0, 10)
	co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", ManualCommit: true})
	kit.Check(t, co.Assign(in))
	at := func(offset int64) stream.Offsets { return stream.Offsets{in: {Offset: offset}} }
	check := func(offset int64, err error) {
		t.Helper()
		kit.Check(t, err)
		want := stream.OffsetMetadata{Offset: offset, LeaderEpoch: either[int32](c, 0, -1)}
		kit.Eq(t, "committed", kit.Must(co.Committed(ctx, in))(t)[in], want)
	}
	given := at(1)
	check(1, c.Admin().SetOffsets(ctx, "g", given))
	kit.Eq(t, "the caller's map", given, at(1))
	check(2, co.CommitOffsets(ctx, at(2)))
	check(3, co.CommitRecords(ctx, stream.Record{Topic: "t", Offset: 2}))
	done := make(chan error)
	co.CommitAsync(at(4), func(_ stream.Offsets, err error) { done <- err })
	check(4, <-done)
	tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "x"}).Begin(ctx))(t)
	kit.Check(t, tx.SendOffsets(ctx, co.Group(), at(5)))
	check(5, tx.Commit(ctx))
}
