package job

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// forgetful is an attempt that saves each note at no cost.
type forgetful struct{ jobCopy }

func (*forgetful) Save(context.Context, client.Note, []stream.Record) error { return nil }

// A handler without calls costs only its Job.
func TestAllocationsOfAnAttempt(t *testing.T) {
	kit.CountsExactAllocations(t)
	kind := &Kind[struct{ Count int }]{Name: "count"}
	d := &stream.Delivery{Value: []byte(`{"Count":1}`)}
	hidden.Of(d).Bind(d, "jobs", &forgetful{jobCopy{now: time.Now}})
	allocationsWith := func(steps ...string) float64 {
		handler := func(ctx context.Context, _ *Job[struct{ Count int }]) error {
			for _, name := range steps {
				if _, err := Try(ctx, name, Retry{}, func(context.Context) (int, error) { return 1, nil }); err != nil {
					return err
				}
			}
			return nil
		}
		q := &Queue{}
		kit.Check(t, register(q, kind, handler))
		run := kit.Must(q.handlerOf([]byte(kind.Name)))(t)
		return testing.AllocsPerRun(100, func() { kit.Check(t, run(t.Context(), q, d, nil)) })
	}
	kit.Eq(t, "without calls", allocationsWith(), 1)
	kit.Eq(t, "for a further step", allocationsWith("a", "b")-allocationsWith("a"), 9)
}
