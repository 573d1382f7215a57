package jobtable

import (
	"math"
	"slices"
)

// Event is an entry of a job's timeline. Times are in ms of the wall clock, and 0 if there is none. stream.JobEvent says what
// the fields mean for each kind.
type Event struct {
	Order int64 // rises within a job

	Kind, Name, Outcome string
	Time, End, Until    int64
	Count               int64
	Worker, Error, Box  string
	Value               []byte
	Message             int64 // the Number of a message
	Place               Place // of another job; zero if there is none

	// These are for the call of a workflow; see client.Note.
	Position    int64
	IsInner     bool
	HasChildren bool
}

// The kinds of events, beside the verbs of package callnote. They are stored, and so are the outcomes.
const (
	EventAttempt = "attempt"
	EventNote    = "note"
	EventSignal  = "signal"
	EventMessage = "message"
	EventChange  = "change"
	EventParent  = "parent"
	EventChild   = "child"
	EventUndoJob = "undo-job"
	EventGap     = "gap"
)

// The outcomes of events.
const (
	OutcomeRunning     = "running"
	OutcomeWaiting     = "waiting"
	OutcomeSucceeded   = "succeeded"
	OutcomeFailed      = "failed"
	OutcomeDead        = "dead"
	OutcomeTimedOut    = "timed-out"
	OutcomeInterrupted = "interrupted"
	OutcomeSnoozed     = "snoozed"
	OutcomeCancelled   = "cancelled"
	OutcomeReplaced    = "replaced"
	OutcomeDropped     = "dropped"
	OutcomeUnread      = "unread"

	// OutcomeHeld is for EventUndoJob, and for an EventChange of the held undo itself.
	OutcomeHeld = "held"

	// These are only for EventChange.
	OutcomeRunNow         = "run-now"
	OutcomeRescheduled    = "rescheduled"
	OutcomeRewound        = "rewound"
	OutcomeStepRetried    = "step-retried"
	OutcomeContinued      = "continued"
	OutcomeSleepEnded     = "sleep-ended"
	OutcomeSignalRemoved  = "signal-removed"
	OutcomeMessageRemoved = "message-removed"
)

// The flags of a stored event.
const (
	eventIsInner = 1 << iota
	eventHasChildren
	eventHasPlace
	eventHasValue
)

func (e *Event) appendTo(v []byte) []byte {
	hasPlace := e.Place != Place{}
	flags := eventIsInner*oneIf(e.IsInner) | eventHasChildren*oneIf(e.HasChildren) | eventHasPlace*oneIf(hasPlace) |
		eventHasValue*oneIf(e.Value != nil)
	v = appendVarints(v, flags, e.Order, e.Time, e.End, e.Until, e.Count, e.Message, e.Position)
	for _, text := range [...]string{e.Kind, e.Name, e.Outcome, e.Worker, e.Error, e.Box} {
		v = appendText(v, text)
	}
	if hasPlace {
		v = e.Place.appendTo(v)
	}
	if e.Value != nil {
		v = appendText(v, string(e.Value))
	}
	return v
}

func (r *reader) event() (e Event) {
	flags := r.upTo(2*eventHasValue - 1)
	e.IsInner = flags&eventIsInner != 0
	e.HasChildren = flags&eventHasChildren != 0
	for _, field := range [...]*int64{&e.Order, &e.Time, &e.End, &e.Until, &e.Count, &e.Message, &e.Position} {
		*field = r.number()
	}
	for _, field := range [...]*string{&e.Kind, &e.Name, &e.Outcome, &e.Worker, &e.Error, &e.Box} {
		*field = r.text(math.MaxInt32)
	}
	if flags&eventHasPlace != 0 {
		e.Place = r.place()
	}
	if flags&eventHasValue != 0 {
		e.Value = append([]byte{}, r.text(math.MaxInt32)...)
	}
	return e
}

// Encode returns the value of a CallNote or a SlotNote.
func (e *Event) Encode() []byte { return e.appendTo(make([]byte, 0, 64+len(e.Name)+len(e.Error))) }

// DecodeEvent decodes the value of a CallNote or a SlotNote.
func DecodeEvent(v []byte) (Event, error) {
	r := reader{rest: v}
	e := r.event()
	if r.failed {
		return Event{}, corrupt("event of a job", v)
	}
	return e, nil
}

// CallEvent returns the event of one of a job's calls.
func (t *Table) CallEvent(offset int64, call string) (e Event, found bool, err error) {
	if call, err = t.storedName(offset, CallNote, call); err != nil {
		return e, false, err
	}
	found, err = t.readNote(offset, CallNote, call, func(value []byte) (err error) {
		e, err = DecodeEvent(value)
		return err
	})
	return e, found && err == nil, err
}

// SetEvent stores an event in one of a job's slots.
func (t *Table) SetEvent(offset, slot int64, e *Event) {
	t.writeNote(offset, SlotNote, numberName(slot), e.Encode())
}

// KeepTimeline stores the events of a finished job under one key, so that they outlive the job's notes. stored.Of is the job's
// offset. It returns the number of bytes stored.
func (t *Table) KeepTimeline(stored Timer, events []Event) (size int) {
	const usualEventBytes = 80
	v := make([]byte, 0, usualEventBytes*len(events))
	for i := range events {
		v = events[i].appendTo(v)
	}
	t.setKey(timelineKey(stored.Of), v)
	t.addToList(timelineAgeList, stored.name(), nil)
	return len(v)
}

func timelineKey(offset int64) string { return noteKey(tableNotes, timelineNote, numberName(offset)) }

// KeptTimeline returns the events that KeepTimeline has stored for the job at an offset.
func (t *Table) KeptTimeline(offset int64) (events []Event, found bool, err error) {
	found, err = t.buffered.get(timelineKey(offset), func(value []byte) (err error) {
		events, err = decodeTimeline(value)
		return err
	})
	if len(events) > 0 && events[0].Kind == eventUnlisted {
		events = events[1:]
	}
	return events, found && err == nil, err
}

// eventUnlisted is the kind of the first event of an Unlisted timeline. No caller sees it.
const eventUnlisted = "unlisted"

// Unlisted prepares the events of a job that the history does not list for KeepTimeline. It prepends an event with the job's id.
func Unlisted(id string, events []Event) []Event {
	return slices.Insert(events, 0, Event{Kind: eventUnlisted, Name: id})
}

// UnlistedID returns the job id from the timeline at an offset, if Unlisted has prepared that timeline. It decodes only the first
// event.
func (t *Table) UnlistedID(offset int64) (id string, isUnlisted bool, err error) {
	_, err = t.buffered.get(timelineKey(offset), func(value []byte) error {
		r := reader{rest: value}
		if first := r.event(); first.Kind == eventUnlisted && !r.failed {
			id = first.Name
			isUnlisted = true
		}
		return nil
	})
	return id, isUnlisted, err
}

func decodeTimeline(v []byte) (events []Event, _ error) {
	r := reader{rest: v}
	for len(r.rest) > 0 && !r.failed {
		events = append(events, r.event())
	}
	if r.failed {
		return nil, corrupt("timeline of a job", v)
	}
	return events, nil
}

// OldestTimeline returns the time and the offset of the oldest timeline that KeepTimeline has stored.
func (t *Table) OldestTimeline() (_ Timer, ok bool, _ error) { return t.firstTimer(timelineAgeList) }

// ForgetTimeline removes a result of OldestTimeline.
func (t *Table) ForgetTimeline(stored Timer) {
	t.deleteKey(timelineKey(stored.Of))
	t.removeFromList(timelineAgeList, stored.name())
}
