package notes

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// HasToken reports whether an undo identifies its work by a token. offset and id are those of the undo's job. An undo with a token finds
// only the effect of its own job. Any other undo may use the job's id, and so reverse the work of a later job with that id.
func HasToken(t *jobtable.Table, offset int64, id string, undo *jobtable.Undo) (bool, error) {
	if showsToken(undo, id) {
		return true, nil
	}
	return tookTokenBefore(t, offset, undo)
}

// tookTokenBefore reports whether the handler took a token just before it noted an undo. The undo's record may then contain the token in
// any form.
func tookTokenBefore(t *jobtable.Table, offset int64, undo *jobtable.Undo) (bool, error) {
	name := callnote.Name(callnote.Undo, undo.Name)
	call, _, err := t.CallEvent(offset, name)
	if err != nil {
		return false, err
	}
	// The job's own undos have the orders just after the order of their call. Any other undo is from a child or an earlier round.
	if undo.Order <= call.Order || undo.Order > call.Order+call.Count {
		_, found, err := t.Note(offset, jobtable.UndoTokenNote, undo.NoteName())
		return found, err
	}

	value, _, err := t.Note(offset, jobtable.HandlerNote, name)
	var note callnote.Undos
	_ = json.Unmarshal(value, &note) // any handler can set a note of this name
	if note.IsInBranch || err != nil {
		return false, err
	}
	for _, step := range note.Steps {
		event, isSaved, err := t.CallEvent(offset, callnote.Name(callnote.Step, step))
		if err != nil {
			return false, err
		}
		// A step before the Undo may have taken its token only for itself.
		if isEarlier := isSaved && event.Order < call.Order; !isEarlier {
			return true, nil
		}
	}
	return false, nil
}

// showsToken reports whether the record of an undo contains text that looks like a token. It ignores the job's id and the header that the
// queue adds for an outbox, which can look the same.
func showsToken(undo *jobtable.Undo, id string) bool {
	shows := func(text []byte) bool {
		if identity.ContainsDigest([]byte(id)) {
			text = bytes.ReplaceAll(text, []byte(id), []byte(" "))
		}
		return identity.ContainsDigest(text)
	}
	isInHeader := slices.ContainsFunc(undo.Headers, func(h kafka.Header) bool { return h.Key != kafka.HeaderOutbox && shows(h.Value) })
	return isInHeader || shows(undo.Key) || shows(undo.Value)
}
