package client

import (
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
)

// This file has what the steps of package job need of a queue, beyond the methods of stream.Delivery.

// Note is a note that a handler sets.
type Note struct {
	Name  string
	Value []byte
	// Position is not 0 for the note of a workflow's call. It is the number of calls that the handler has begun in this attempt.
	// Such a note may be larger than others, and may exceed the limits of the job, since its step has run.
	Position int64
	// SettlesDoubt says that the notes now show every effect that Memory.WasInterrupted had left in doubt.
	SettlesDoubt bool
	// Build is not 0 if the handler has come to the job's last saved call. It stands for the handler's program.
	Build int64

	Began   int64 // when the function of its step was called, in ms of the queue's wall clock; 0: it is no step
	IsInner bool  // the call is inside a step
	IsFirst bool  // the call is known to have no note yet, which saves the queue two reads

	// Message, unless 0, is the number of the message that the note takes from the mailbox Box. If that message is gone, the note
	// is not set.
	Box     string
	Message int64
	// IsUndo says that the records are the job's undos, and are not produced now.
	IsUndo bool
}

// Memory is what a queue remembers of a job in work.
type Memory struct {
	Notes []SavedNote // of its handler, by name
	Next  string      // if not "", there are more notes, starting at this name

	// These are as in jobtable.NoteTotals.
	Count, Bytes                  int64
	Reached, RevivedAt, HurriedAt int64
	Build                         int64
	Waivers                       kafka.Waivers
	// WasInterrupted says that the last step that an earlier attempt has begun may have had an effect that no note shows.
	WasInterrupted bool
}

// SavedNote is a note in a Memory. Its value is not nil.
type SavedNote struct {
	Name  string
	Value []byte
}

// Arrival is a signal or a message that has come for a job.
type Arrival struct {
	Value  []byte // nil if none has
	Time   int64  // in ms of the queue's wall clock; 0: not known
	Number int64  // of a message
}

// NonNil returns value, or an empty slice if value is nil, so that nil can mean that there is no value.
func NonNil(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}

// KeepsPartition, as the Offset of a record for Finish or Save, says that the caller has chosen the record's Partition.
const KeepsPartition = math.MinInt64

// ErrMessageGone refuses a note whose message an operator or another goroutine has taken. It reuses an error that a keeper passes
// on to workers.
var ErrMessageGone error = kafka.ErrOffsetOutOfRange

// RunningStep is a step whose function has been called.
type RunningStep struct {
	Name  string
	Began int64 // in ms of the queue's wall clock
}

// MaxChildrenPerCall is the most children that a handler reads while it holds the queue's lock.
const MaxChildrenPerCall = 256
