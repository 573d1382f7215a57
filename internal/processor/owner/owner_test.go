package owner

import (
	"cmp"
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestWhatFollowsATerm(t *testing.T) {
	input := &record{Record: &stream.Record{}, partition: &partition{}}
	tooLarge := stream.ErrRecordTooLarge
	for _, c := range []struct {
		name   string
		failed *batch
		cause  error

		wantErr          error // nil: there is a next term
		limit            int   // of its first batch; 0: the most
		isStuck, retries bool
	}{
		{name: "new partitions", cause: errNewPartitions},
		{name: "a wall clock that has gone back", cause: errWallWentBack},
		{name: "a stop", cause: context.Canceled, wantErr: context.Canceled},
		{name: "a fenced producer", failed: &batch{hasLostProducer: true, err: stream.ErrFenced}, wantErr: fault.ErrNotOwner},
		{name: "a lost producer", failed: &batch{hasLostProducer: true, err: stream.ErrTimeout}, wantErr: stream.ErrTimeout},
		{name: "a refusal among many calls", failed: &batch{isRefused: true, calls: 100, subject: input, err: tooLarge}, limit: 25},
		{name: "a refusal among two calls", failed: &batch{isRefused: true, calls: 2, subject: input, err: tooLarge}, limit: 1},
		{name: "a handler's refusal", failed: &batch{isRefused: true, calls: 1, subject: input, err: tooLarge}, isStuck: true},
		{name: "an Update's refusal", failed: &batch{isRefused: true, calls: 1, hasUpdates: true, err: kafka.ErrAccessDenied}},
		{name: "damage", failed: &batch{calls: 8, err: stream.ErrCorrupt}, wantErr: stream.ErrCorrupt},
		{name: "a full disk", failed: &batch{calls: 8, err: stream.ErrDiskFull}, limit: 2, retries: true},
		{name: "an outage", failed: &batch{calls: 8, err: stream.ErrTimeout}, retries: true},
	} {
		h := newTestHost()
		o := &owner{host: h, program: &Program{}, failures: failures{host: h}}
		err := o.conclude(&term{}, &committer{failed: c.failed}, c.cause)
		if c.wantErr != nil {
			kit.ErrorOf(t, c.name, err, c.wantErr)
			continue
		}
		kit.Eq(t, c.name+": the error", err, nil)
		kit.Eq(t, c.name+": the limit", o.batchLimit, cmp.Or(c.limit, maxBatchCalls))
		kit.Eq(t, c.name+": stuck", o.failures.needsOwnBatch(), c.isStuck)
		kit.Eq(t, c.name+": a commit is owed", o.needsCheckpoint, c.retries)
	}
}
