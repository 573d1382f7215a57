package state

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/repair"
)

var (
	// ErrNotOwner means that Update, Erase or Drain was called on a standby, or View on an instance without a copy of the shard. The
	// error is a *NotOwnerError.
	ErrNotOwner = errors.New("another instance is the processor's owner")
	// ErrPosition means that Run cannot continue without counting a record twice or not at all: input was removed before it was read, the
	// group's offsets were moved back, or the offsets and the state do not belong together. The message says how to recover.
	ErrPosition error = fault.ErrPosition
	// ErrUndecodable means that a stored value, or one of a Lookup, does not fit the program's type. It fails the call that has read it,
	// and never makes a dead letter. Deploy a type that fits, or delete the key.
	ErrUndecodable error = fault.ErrUndecodable
	// ErrLate means that Window.Add or JoinSide.Add was too late outside the handler of an Input, where there is no record to keep.
	ErrLate error = fault.ErrLate
	// ErrDrained means that a record or an Update has come after Processor.Drain. ImportOptions.ResetClock undoes a drain.
	ErrDrained error = fault.ErrDrained
	// ErrImportConflict means that the target of Import has a state, that the source has gone on since its export, that a split
	// would leave unread records in the wrong shards, or that the options of a Recompute leave something open.
	ErrImportConflict error = repair.ErrConflict
)

var errNilFunction = fault.Invalid("the function is nil")

// NotOwnerError says where to send an Update instead. It matches ErrNotOwner.
type NotOwnerError struct {
	// Address is the Config.Address of the instance that has committed last, or to which the group has given the shard. It is "" if
	// that instance has no address. While a new owner takes over, it may be the old owner's address.
	Address string
}

func (e *NotOwnerError) Error() string {
	if e.Address == "" {
		return ErrNotOwner.Error()
	}
	return fmt.Sprintf("%v; its address is %q", ErrNotOwner, e.Address)
}

// Unwrap returns ErrNotOwner.
func (e *NotOwnerError) Unwrap() error { return ErrNotOwner }

func publicError(err error) error {
	if address, ok := err.(fault.NotOwner); ok {
		return &NotOwnerError{string(address)}
	}
	return err
}
