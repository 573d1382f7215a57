package notes

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// HasToken reports whether the handler took a token for an undo of the job at an offset. Such an undo finds only the effect of its own
// job. Any other may go by the job's id, and so reverse the work of a later job of that id.
func HasToken(t *jobtable.Table, offset int64, undo *jobtable.Undo) (bool, error) {
	name := callnote.Name(callnote.Undo, undo.Name)
	call, _, err := t.CallEvent(offset, name)
	if err != nil {
		return false, err
	}
	// The job's own undos have the orders just after that of their call. Any other is from a child or an earlier round.
	if undo.Order <= call.Order || undo.Order > call.Order+call.Count {
		_, found, err := t.Note(offset, jobtable.UndoTokenNote, undo.NoteName())
		return found, err
	}

	value, _, err := t.Note(offset, jobtable.HandlerNote, name)
	var note callnote.Undos
	_ = json.Unmarshal(value, &note) // any handler can set a note of this name
	if note.IsInBranch {
		return showsToken(undo), err
	}
	for _, step := range note.Steps {
		event, isSaved, stepErr := t.CallEvent(offset, callnote.Name(callnote.Step, step))
		if err := cmp.Or(err, stepErr); err != nil {
			return false, err
		}
		// A step before the Undo may have taken its token only for itself.
		if isEarlier := isSaved && event.Order < call.Order; !isEarlier || showsToken(undo) {
			return true, nil
		}
	}
	return false, err
}

// showsToken reports whether the record of an undo has a text with the form of a token.
func showsToken(undo *jobtable.Undo) bool {
	isInHeader := slices.ContainsFunc(undo.Headers, func(h kafka.Header) bool {
		// Runnel itself adds that header to the records of a job that has continued, or that stems from an outbox.
		return h.Key != kafka.HeaderOutbox && identity.ContainsDigest(h.Value)
	})
	return isInHeader || identity.ContainsDigest(undo.Key) || identity.ContainsDigest(undo.Value)
}
