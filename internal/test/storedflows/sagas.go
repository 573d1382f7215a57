package storedflows

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// saga is the kind of the jobs of FillSagas. Its undos are of the kind flow.
var saga = job.Kind[string]{Name: "saga"}

func (p *program) sagaRecord(args, id string) stream.Record {
	record, err := saga.Record(p.flows, args, stream.JobID(id))
	if err != nil {
		p.Error(err)
	}
	return record
}

// undoWithToken notes an undo whose effect is named after the job's arguments.
func (p *program) undoWithToken(ctx context.Context, j *job.Job[string]) error {
	job.Token(ctx, "step")
	return job.Undo(ctx, "undo", p.record("undo of "+j.Args, "undo of "+j.Args))
}

func (p *program) handleSaga(ctx context.Context, j *job.Job[string]) error {
	switch j.Args {
	case "cart":
		if err := p.undoWithToken(ctx, j); err != nil {
			return err
		}
		if _, err := job.All[struct{}](ctx, "all", p.sagaRecord("part", "part")); err != nil {
			return err
		}
		return j.Continue(ctx, "second round")
	case "second round":
		return p.runSecondRound(ctx, j)
	case "part":
		if p.isFilling {
			return errors.New("failure")
		}
		return p.undoWithToken(ctx, j)
	case "parent":
		_, err := job.All[struct{}](ctx, "all", p.sagaRecord("orphan", "orphan"))
		return err
	case "orphan":
		_, err := job.Await[string](ctx, "go", 0)
		return cmp.Or(err, p.undoWithToken(ctx, j))
	case "chat", "idle":
		_, err := job.Await[string](ctx, "go", 0)
		return err
	}
	message, err := job.Receive[string](ctx, "message", "box", 0)
	if err != nil {
		return err
	}
	return p.haveEffect(j.Args + " reads " + message)
}

func (p *program) runSecondRound(ctx context.Context, j *job.Job[string]) error {
	token := job.Token(ctx, "saved")
	saved, err := job.Try(ctx, "saved", job.Retry{}, func(context.Context) (string, error) { return token, nil })
	if err := cmp.Or(err, p.undoWithToken(ctx, j)); err != nil {
		return err
	}
	if _, err := job.Await[string](ctx, "go", 0); err != nil {
		return err
	}
	return job.Abort(fmt.Errorf("same token: %v", saved == token))
}

func (p *program) enqueueSaga(args, id string) {
	p.Helper()
	kit.Must(saga.Enqueue(p.Context(), p.flows, args, stream.JobID(id)))(p)
}

func (p *program) signal(id string) {
	p.Helper()
	kit.Check(p, job.Signal(p.Context(), p.flows, id, "go", ""))
}

// FillSagas is Fill for further stored forms: a job that has continued, with a dead indirect descendant; a child with the verdict
// of its cancelled parent; a message that stays with a dead job; one with a start; and the key of a dropped one.
func FillSagas(t *testing.T, c stream.Client) {
	p, stop := start(t, c, true)
	defer stop()
	for _, id := range []string{"cart", "parent", "chat", "idle", "poisoned"} {
		p.enqueueSaga(id, id)
	}
	for _, id := range []string{"cart", "orphan", "chat", "idle"} {
		p.awaitJob(id, stream.JobScheduled, "await go waiting")
	}
	kit.Must(p.flows.Jobs().Cancel(t.Context(), stream.JobFilter{ID: "parent"}))(t)

	kit.Check(t, job.Send(t.Context(), p.flows, "poisoned", "box", "", 7))
	p.awaitJob("poisoned", stream.JobDead, "message unread 7")
	p.enqueueSaga("successor", "poisoned")
	p.awaitJob("poisoned", stream.JobScheduled, "receive message waiting")

	kit.Check(t, job.SendOrStart(t.Context(), p.flows, p.sagaRecord("started", "chat"), "box", "key", "hello"))
	kit.Check(t, job.Send(t.Context(), p.flows, "idle", "box", "key", "dropped"))
	p.signal("idle")
	p.awaitJob("idle", stream.JobFinished, "message unread")
}

// CheckSagas runs what FillSagas has left.
func CheckSagas(t *testing.T, c stream.Client) {
	p, stop := start(t, c, false)
	defer stop()
	kit.Must(p.flows.Jobs().RunNow(t.Context(), stream.JobFilter{ID: "part"}))(t)
	p.awaitJob("cart", stream.JobScheduled, "undo-job undo waiting, undo-job undo waiting, undo-job undo waiting")
	p.signal("cart")
	p.wantEffects("undo of part", "undo of second round", "undo of cart")
	kit.Contains(t, p.awaitJob("cart", stream.JobFinished, "change continued").LastError, "same token: true")

	p.signal("orphan")
	p.wantEffects("undo of orphan")

	kit.Check(t, job.Send(t.Context(), p.flows, "poisoned", "box", "", "text"))
	p.wantEffects("successor reads text")
	p.signal("chat")
	p.wantEffects("started reads hello")
	kit.Check(t, job.SendOrStart(t.Context(), p.flows, p.sagaRecord("again", "idle"), "box", "key", "repeated"))
	p.wantEffects("again reads repeated")
}
