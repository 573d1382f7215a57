package stream_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The public limits and headers are literals, so that go doc shows their values. They must be the ones that the queue applies.
func TestConstantsAreThoseOfTheQueue(t *testing.T) {
	kit.Eq(t, "MaxJobValue", stream.MaxJobValue, notes.MaxValue)
	kit.Eq(t, "MaxJobNotes", stream.MaxJobNotes, notes.MaxNotes)
	kit.Eq(t, "MaxJobNoteBytes", stream.MaxJobNoteBytes, notes.MaxNoteBytes)
	kit.Eq(t, "MaxJobChildren", stream.MaxJobChildren, notes.MaxChildren)
	kit.Eq(t, "MaxJobID", stream.MaxJobID, jobtable.MaxID)
	kit.Eq(t, "HeaderDue", stream.HeaderDue, kafka.HeaderDue)
	kit.Eq(t, "HeaderDeadline", stream.HeaderDeadline, kafka.HeaderDeadline)
	kit.Eq(t, "HeaderJobID", stream.HeaderJobID, kafka.HeaderJobID)
	kit.Eq(t, "HeaderReplace", stream.HeaderReplace, kafka.HeaderReplace)
	kit.Eq(t, "HeaderKind", stream.HeaderKind, kafka.HeaderKind)
}
