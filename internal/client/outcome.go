package client

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// TxnOutcome is what has become of a transaction, as far as its producer knows.
type TxnOutcome int8

const (
	// TxnAborted is the outcome of every transaction until Commit is called.
	TxnAborted TxnOutcome = iota
	TxnCommitted
	TxnUnknown
)

func (o TxnOutcome) String() string {
	if o < TxnAborted || o > TxnUnknown {
		return fmt.Sprintf("TxnOutcome(%d)", int8(o))
	}
	return [...]string{"aborted", "committed", "unknown"}[o]
}

// AfterCommit returns the outcome after a call of Commit has returned err.
func AfterCommit(before TxnOutcome, err error) TxnOutcome {
	switch {
	case err == nil:
		return TxnCommitted
	case errors.Is(err, kafka.ErrOutcomeUnknown):
		return TxnUnknown
	}
	return before
}

// AfterAbort returns the outcome after a call of Abort has returned err.
func AfterAbort(before TxnOutcome, err error) TxnOutcome {
	switch {
	case before != TxnUnknown:
		return before
	case err == nil:
		return TxnAborted
	case errors.Is(err, kafka.ErrInvalidTxnState): // the earlier Commit has succeeded
		return TxnCommitted
	}
	return TxnUnknown
}
