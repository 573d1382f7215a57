package crash

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// The sample has a workflow that waits for a signal. Its steps have values, but no notes of their failures: "charge" has succeeded at
// its second call, and "mail" has failed. Try returns the values, and runs only the failed step. (F15)
func TestOldStepValues(t *testing.T) {
	ctx, home := hangContext(t), t.TempDir()
	kit.Check(t, unpack(filepath.Join("testdata", "step-values"+archiveExt), home))
	eng := openAt(t, filepath.Join(home, "closed"), stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()

	type receipt struct {
		ID    string
		Cents int
	}
	q := kit.Must(job.Open(ctx, eng, job.Config{Name: "orders"}))(t)
	job.Kind[string]{Name: "order"}.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		// The error of a call decides the attempt, so the handler need not return it.
		charge, _ := job.Try(ctx, "charge", job.Retry{}, func(context.Context) (receipt, error) { return receipt{ID: "again"}, nil })
		token, _ := job.Try(ctx, "token", job.Retry{}, func(context.Context) (string, error) { return "again", nil })
		// Nothing is stored of this step, so it counts as inserted.
		mail, _ := job.Try(ctx, "mail", job.Retry{RunInOldJobs: true}, func(context.Context) (string, error) { return "sent", nil })
		_, _ = job.Await[string](ctx, "go", 0)
		return j.Finish(ctx, fmt.Sprintf("%v %t %s", charge, token == job.Token(ctx, "token"), mail))
	})
	kit.Check(t, job.Signal(ctx, q, "a", "go", ""))
	stopped := make(chan error, 1)
	go func() { stopped <- q.Run(ctx) }()

	result := kit.Must(job.ResultOf[string](ctx, q, "a"))(t)
	kit.Eq(t, "F15: the charge, whether the token is the same, the mail", result, "{r-7 350} true sent")
	kit.Check(t, q.Close(ctx))
	<-stopped
}
