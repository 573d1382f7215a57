package ops

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func runOnBackend[Request, Result any](t *testing.T, b backendClient, op Op[Request, Result], req Request) (results []Result, _ error) {
	err := op.fn(t.Context(), b, req, Out[Result]{new(noteList), func(r Result) error {
		results = append(results, r)
		return nil
	}})
	return results, err
}

func TestCancelSaysWhatBecomesOfTheUndosOfADeadChild(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, e, "t", 1)
		q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		streamtest.ProduceRecords(t, e, "t", stream.Record{Headers: []stream.Header{stream.JobID("order")}})
		parent := kit.Must(q.Receive(ctx, 1))(t)[0]
		kit.Check(t, parent.Save(ctx, "parts", nil, stream.Record{Topic: "t", Headers: []stream.Header{stream.Child("a")}}))
		kit.Check(t, q.Reject(ctx, nil, kit.Must(q.Receive(ctx, 1))(t)...))
		kit.Advance(time.Second)

		b := kit.Must(backendOf(e))(t)
		req := RepairRequest{Group: "q", ID: "order", Action: ActionCancel}
		effects := kit.Must(runOnBackend(t, b, PlanRepairJob, req))(t)[0].Effects
		kit.Contains(t, fmt.Sprint(effects), "If a child succeeds afterwards, its undos run.")
	})
}
