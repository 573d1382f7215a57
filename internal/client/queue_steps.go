package client

import "math"

// This file has what the steps of package job need of a queue, beyond the methods of stream.Delivery.

// Note is a note that a handler sets.
type Note struct {
	Name  string
	Value []byte
	// Position is not 0 for the note of a workflow's call. It is the number of calls that the handler has begun in this attempt.
	// Such a note may be larger than others, and may exceed the limits of the job, since its step has run.
	Position int64
	// SettlesDoubt says that the notes now show all that Memory.WasInterrupted stood for.
	SettlesDoubt bool
}

// Memory is what a queue remembers of a job in work. A keeper of 9c9eeab6 gives only the values of the notes.
type Memory struct {
	Notes []RecalledNote // those that were asked for

	// These are as in jobtable.NoteTotals.
	Count, Bytes                  int64
	Reached, RevivedAt, HurriedAt int64

	// WasInterrupted says that the last step that an earlier attempt has begun may have had an effect that no note shows.
	WasInterrupted bool
}

// UnknownCount is the Count of a Memory from a keeper of 9c9eeab6.
const UnknownCount = -1

// RecalledNote is a note in a Memory.
type RecalledNote struct {
	Value []byte // nil if the job lacks the note
	Time  int64  // at which a signal came, in ms of the queue's wall clock; 0: not known
}

// Recalled returns the note for the results of stream.Delivery.Saved.
func Recalled(value []byte, found bool) RecalledNote {
	if found && value == nil {
		value = []byte{}
	}
	return RecalledNote{Value: value}
}

// KeepsPartition is the Offset of a record for Finish or Save whose Partition the caller has chosen. Both fields reach a keeper of
// any release, and 9c9eeab6 ignores them.
const KeepsPartition = math.MinInt64
