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

// HasToken reports whether an undo of the job with an offset and an id goes by a token. Such an undo finds only the effect of its own
// job. Any other may go by the job's id, and so reverse the work of a later job of that id.
func HasToken(t *jobtable.Table, offset int64, id string, undo *jobtable.Undo) (bool, error) {
	if showsToken(undo, id) {
		return true, nil
	}
	return followsToken(t, offset, undo)
}

// followsToken reports whether the handler took a token just before it noted an undo. The record may have that in any form.
func followsToken(t *jobtable.Table, offset int64, undo *jobtable.Undo) (bool, error) {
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

// showsToken reports whether the record of an undo has a text with the form of a token. The job's id may have that form too, as has the
// header that the queue adds for an outbox, and neither counts.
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
