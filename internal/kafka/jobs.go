package kafka

import (
	"errors"
	"time"
)

// The headers that a queue acts on; see stream.HeaderDue.
const (
	HeaderDue     = "runnel.due"
	HeaderJobID   = "runnel.id"
	HeaderReplace = "runnel.replace"
	HeaderChild   = "runnel.child"
	HeaderKind    = "runnel.kind"
)

// HeaderOutbox holds the token by which stream/outbox knows a job.
const HeaderOutbox = "runnel.outbox"

// RunnelClient is the name of the software with which a queue of stream/cluster introduces itself to a broker.
const RunnelClient = "runnel"

// Reject implements stream.Reject.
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

// Delayed is the error of stream.Snooze, stream.Suspend and stream.RetryAfter.
type Delayed struct {
	Delay    time.Duration
	IsSnooze bool
	Err      error // may be nil

	// A suspension is a snooze where a queue has nothing better. Until is zero if it has no end.
	IsSuspension bool
	Until        time.Time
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
