package stream_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// D5: the records are the function's: whatever it makes of the slice, also before an error, the group commits all of
// them, once, and an abort goes back to the first.
func TestProcessWhoseFunctionChangesItsRecords(t *testing.T) {
	for name, change := range map[string]func(rs []stream.Record){
		"sorts":  slices.Reverse[[]stream.Record],
		"clears": func(rs []stream.Record) { clear(rs) },
	} {
		t.Run(name, func(t *testing.T) {
			eng, err := stream.OpenMemory(nil)
			testkit.Check(t, err)
			defer eng.Close()
			create(t, eng, "in", 2)
			create(t, eng, "a", 1)
			in := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			for i := range 20 {
				testkit.Must(in.ProduceSync(t.Context(), &stream.Record{
					Topic: "in", Partition: int32(i % 2), Value: []byte(fmt.Sprint(i)),
				}))(t)
			}
			turns := 0
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			err = eng.Process(ctx, stream.ProcessConfig{
				Producer: stream.ProducerConfig{TransactionalID: "x"}, MaxRecords: 5,
				Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, MaxWait: -1},
			}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				var vs []stream.Record
				for _, r := range rs {
					vs = append(vs, stream.Record{Topic: "a", Value: slices.Clone(r.Value)})
				}
				change(rs)
				if _, err := tx.ProduceAll(ctx, vs, nil); err != nil {
					return err
				}
				if turns++; turns == 2 {
					return fmt.Errorf("%w: on purpose", stream.ErrDiskFull) // it is tried again
				}
				if turns == 5 {
					cancel()
				}
				return nil
			})
			if !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			got := map[string]int{}
			for _, v := range drained(t, reader(t, eng, stream.ReadCommitted)) {
				got[v]++
			}
			committed := int64(0)
			for _, g := range testkit.Must(eng.Admin().Groups(t.Context(), "g"))(t) {
				for _, o := range g.Offsets {
					committed += o.Offset
				}
			}
			if int64(len(got)) != committed || committed < 15 {
				t.Errorf("%d records have come out, %d are committed: %v", len(got), committed, got)
			}
			for v, n := range got {
				if n != 1 {
					t.Errorf("%s has come out %d times", v, n)
				}
			}
		})
	}
}
