// Package fault has the errors that the parts of a processor share, and says which of them pass by themselves.
package fault

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Package state exports these errors, and explains them.
var (
	ErrPosition    = errors.New("the processor cannot resume: its state does not match the input's offsets")
	ErrUndecodable = errors.New("a stored value does not decode")
	ErrLate        = errors.New("the window has closed")
	ErrDrained     = errors.New("the processor has been drained, so its state is final")
)

// ErrRenamedField means that the type of a table, a window or a timer does not fit its stored values.
var ErrRenamedField = Invalid("a field looks renamed")

// ErrImporting means that the state topic has only a part of an import.
var ErrImporting = errors.New("an import into the state has not finished")

// ErrNoLookup means that the topic of a lookup is missing.
var ErrNoLookup = errors.New("a processor does not create the topic of a lookup")

// ErrNotOwner ends the work of an owner, since another instance may be the owner now.
var ErrNotOwner = errors.New("this instance is no longer the owner")

// ErrExited is the error of a Run whose goroutine a handler has ended, as with runtime.Goexit.
var ErrExited = errors.New("a handler has ended the goroutine of Run")

// NotOwner is the error of a call that only the owner can serve. It holds the owner's address.
type NotOwner string

func (NotOwner) Error() string { return "another instance is the processor's owner" }

// Invalid returns an error that matches stream.ErrInvalidConfig.
func Invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", stream.ErrInvalidConfig, fmt.Sprintf(format, args...))
}

// About puts a subject before an error. It returns nil for nil.
func About(subject string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", subject, err)
}

// IsAny reports whether an error matches one of several.
func IsAny(err error, kinds ...error) bool {
	return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

// IsPermanent reports whether an error needs an operator or another program.
func IsPermanent(err error) bool {
	return IsAny(err,
		ErrPosition, stream.ErrClosed, stream.ErrReadOnly, stream.ErrCorrupt, stream.ErrUnsupported, stream.ErrInvalidConfig,
		stream.ErrInvalidTopic, stream.ErrInvalidPartitions, stream.ErrTopicExists, stream.ErrInconsistentProtocol,
		kafka.ErrAccessDenied, kafka.ErrForgottenTxn, kafka.ErrTxnTimeout, ErrNoLookup, ErrImporting)
}

// IsOutage reports whether an error of a partition passes by itself or after a repair, with the same records at the same offsets.
func IsOutage(err error) bool {
	return (stream.IsRetriable(err) && !errors.Is(err, stream.ErrUnknownTopic)) || errors.Is(err, stream.ErrCorrupt)
}

// ShortestPause is the least time between two tries of one call.
const ShortestPause = 100 * time.Millisecond

// Postponed is a failure that says nothing about its subject, so it uses no attempt and makes no dead letter.
type Postponed struct {
	Cause error
	Pause time.Duration // until the next try
}

func (p *Postponed) Error() string { return p.Cause.Error() }
func (p *Postponed) Unwrap() error { return p.Cause }

// IsPostponed reports whether an error is or wraps a Postponed.
func IsPostponed(err error) bool {
	_, ok := errors.AsType[*Postponed](err)
	return ok
}

// OfCodec marks a codec's error as Postponed if it is from stream.RetryAfter.
func OfCodec(err error) error {
	if delay, ok := stream.DelayOf(err); ok && !kafka.IsRejection(err) {
		return &Postponed{err, max(delay, ShortestPause)}
	}
	return err
}

// CheckName returns an error that matches stream.ErrInvalidConfig unless a processor can have this name.
func CheckName(name string) error {
	if err := cmp.Or(kafka.CheckTopicName(name), kafka.CheckTopicName(kafka.StateTopicPrefix+name)); err != nil {
		return Invalid("Name must be valid in the name of a topic: %v", err)
	}
	return nil
}

// WithoutEffect returns the error of an aborted transaction, in which it no longer matters whether a record was written.
func WithoutEffect(err error) error {
	if !errors.Is(err, stream.ErrOutcomeUnknown) {
		return err
	}
	return fmt.Errorf("%w: %v", stream.ErrTxnAborted, err)
}
