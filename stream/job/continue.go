package job

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// Continue durably ends the attempt, and has the handler called again with these arguments. Temporal calls it continue-as-new. Use it in a
// long loop, since each wake replays all saved calls. Return its error.
//
// This begins a new round, which has no saved calls, gets new tokens, and counts its attempts from 1. It is still the same job, with its
// id, key, headers, progress, unread mail, deadline, parent and undos. So a cancel undoes all rounds, and All, Ticket.Wait and Result get
// the outcome of the last round. If each round is final, as in a subscription, call Finish with a record for the next round instead.
//
//   - A signal carries over to the new round unless the old round has called Await for it. A signal that is sent again counts again in
//     the new round, so give a loop its input with Send and a key.
//   - The job gives up the slot of its key between the rounds, as in a Sleep. A dead child stays in its tree.
//   - The queue keeps the arguments as it keeps steps, so no producer's interceptor sees them. The header runnel.round has the number of
//     the round. A job that has finished shows its first arguments again.
//   - The arguments have at most 1 MiB. A job can continue with up to 100 000 undos, or fewer if its own undos fill
//     stream.MaxJobNoteBytes, at about 200 bytes each. Beyond these limits it is dead, and keeps its undos.
//   - On a full disk Continue waits as Finish does.
func (j *Job[A]) Continue(ctx context.Context, args A) error {
	a := j.currentAttempt(ctx)
	if err := a.decisionForEnd(ctx, "continue"); err != nil {
		return err
	}
	ctx = context.WithoutCancel(usercode.OrBackground(ctx))

	if err := j.beginRound(ctx, a, args); err != nil {
		_ = a.markFailuresPassed(ctx) // the attempt has failed in any case
		return a.fail(fmt.Errorf("continue: %w", err))
	}
	return nil
}

func (j *Job[A]) beginRound(ctx context.Context, a *attempt, args A) error {
	current, err := internals.AttemptOf(a.delivery)
	if err != nil {
		return err
	}
	value, err := encodeArguments(j.codec, args)
	if err != nil {
		return fmt.Errorf("%w: the arguments: %w", stream.ErrInvalidRecord, usercode.SafeError(err))
	}
	if sabotage.On(sabotage.RoundIsNewJob) {
		headers := []stream.Header{stream.JobID(j.ID), {Key: stream.HeaderKind, Value: []byte(a.kind)}}
		return j.Finish(ctx, nil, stream.Record{Topic: j.Topic, Key: j.Key, Value: value, Headers: headers})
	}
	// A round that begins again after a restore has the same token, unless it has other arguments.
	token := identity.Digest(a.delivery.Token() + " continued with " + textForToken(value, isJSON(j.codec)))
	round := jobtable.Round{Value: value, Token: token}
	return a.whenThereIsRoom(func() error { return current.Continue(ctx, round) })
}

// textForToken returns encoded arguments in the form from which every release derives a round's token: that of json.Marshal.
func textForToken(value []byte, isJSON bool) string {
	if isJSON {
		value, _ = json.Marshal(json.RawMessage(value)) // it is valid
	}
	return string(value)
}
