package kafka

import (
	"errors"
	"strings"
	"time"
)

// The headers that a queue acts on; see stream.HeaderDue.
const (
	HeaderDue     = "runnel.due"
	HeaderJobID   = "runnel.id"
	HeaderReplace = "runnel.replace"
	HeaderChild   = "runnel.child"
	HeaderKind    = "runnel.kind"

	HeaderDeadline = "runnel.deadline"

	// HeaderFormerKind holds a further name of the job's kind. Unlike the other headers, it counts each time that a record has it.
	HeaderFormerKind = "runnel.kind.former"
	// HeaderUndone marks a child whose work the undos of its parent reverse. Its value is empty.
	HeaderUndone = "runnel.undone"
)

// Waivers are the checks of package job that an operator has turned off for one job. The numbers are stored.
type Waivers int64

const (
	// WaivesRenamedField lets the job run although a field of its arguments looks renamed.
	WaivesRenamedField Waivers = 1 << iota
	// WaivesNewSteps lets the job run new steps before its last saved call, until it has got past that call.
	WaivesNewSteps
)

// The errors of those checks. A queue knows them by their texts in a job's reason, so the texts must never change.
var (
	ErrRenamedField = errors.New("a field looks renamed")
	ErrNewStep      = errors.New("a new step comes before a saved call")
)

// WaiversIn returns the waivers for the errors that a text names.
func WaiversIn(text string) (named Waivers) {
	if strings.Contains(text, ErrRenamedField.Error()) {
		named |= WaivesRenamedField
	}
	if strings.Contains(text, ErrNewStep.Error()) {
		named |= WaivesNewSteps
	}
	return named
}

// SignalPrefix begins the name of the note that holds a signal.
const SignalPrefix = "signal:"

// HeaderOutbox holds the token by which stream/outbox identifies a job.
const HeaderOutbox = "runnel.outbox"

// ErrorHeaders begins the names of the headers that Kafka adds to a dead letter (KIP-1191).
const ErrorHeaders = "__dlq.errors."

// RunnelClient is the name of the software with which a queue of stream/cluster introduces itself to a broker.
const RunnelClient = "runnel"

// Reject wraps err in an error with which a handler makes its job dead at once, without further attempts.
func Reject(err error) error { return &rejection{err} }

// IsRejection reports whether err is or wraps an error of Reject.
func IsRejection(err error) bool {
	_, ok := errors.AsType[*rejection](err)
	return ok
}

type rejection struct{ err error }

func (r *rejection) Unwrap() error { return r.err }

func (r *rejection) Error() string {
	if r.err == nil {
		return "rejected"
	}
	return r.err.Error()
}

// Abort implements job.Abort. Its result is also a rejection, so a queue that does not support aborts rejects the job.
func Abort(err error) error { return Reject(&abortion{err}) }

// IsAbortion reports whether err is or wraps an error of Abort.
func IsAbortion(err error) bool {
	_, ok := errors.AsType[*abortion](err)
	return ok
}

type abortion struct{ err error }

func (a *abortion) Unwrap() error { return a.err }

func (a *abortion) Error() string {
	if a.err == nil {
		return "no reason was given"
	}
	return a.err.Error()
}

// Extend returns an error with which a handler fails its attempt, and gives the job another attempt even if the queue's limit is
// reached. The error has the text of err and matches err.
func Extend(err error) error { return &extension{err} }

// IsExtended reports whether err is or wraps an error of Extend.
func IsExtended(err error) bool {
	_, ok := errors.AsType[*extension](err)
	return ok
}

type extension struct{ error }

func (e *extension) Unwrap() error { return e.error }

// Delayed is the error of stream.Snooze, stream.Suspend and stream.RetryAfter.
type Delayed struct {
	Delay    time.Duration
	IsSnooze bool
	Err      error // may be nil

	// IsSpared says that Err is a failure which uses none of the job's attempts, such as that of a step. Interceptors and metrics
	// see a failure, and the queue gets a snooze with a reason.
	IsSpared bool
	// HasBackoff says that Delay allows for the backoff of the job's kind, so that the queue's backoff does not apply.
	HasBackoff bool
	// IsPutDown says that the snooze happens only because the queue is stopping. The queue gets the job back unchanged.
	IsPutDown bool

	// IsSuspension says that the job suspends. A queue that does not support suspensions treats it as a snooze. Until is zero if
	// the suspension has no end.
	IsSuspension bool
	Until        time.Time
}

// UsesNoAttempt reports whether err is or wraps a snooze, a suspension or a spared failure.
func UsesNoAttempt(err error) bool {
	delayed, ok := errors.AsType[*Delayed](err)
	return ok && (delayed.IsSnooze || delayed.IsSpared)
}

func (d *Delayed) Unwrap() error { return d.Err }

func (d *Delayed) Error() string {
	switch {
	case d.Err != nil:
		return d.Err.Error()
	case d.IsSuspension && d.Until.IsZero():
		return "suspended"
	case d.IsSuspension:
		return "suspended until " + d.Until.UTC().Format(time.RFC3339)
	case d.IsSnooze:
		return "snoozed for " + d.Delay.String()
	}
	return "retry after " + d.Delay.String()
}

// MaxReason is the greatest length in bytes of the error text that a job keeps.
const MaxReason = 1024

// Shorten returns the reason as valid UTF-8 of at most limit bytes, in memory of its own.
func Shorten(reason string, limit int) string {
	const more = "..."
	cut := len(reason) > limit
	reason = strings.ToValidUTF8(reason[:min(len(reason), limit)], "\uFFFD")
	if cut || len(reason) > limit {
		return strings.ToValidUTF8(reason[:min(len(reason), limit-len(more))], "") + more
	}
	return strings.Clone(reason)
}
