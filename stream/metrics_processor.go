package stream

import (
	"time"

	"github.com/runnelmq/runnel/internal/client"
)

// ProcessorMetrics is what an instance of a processor of package state reports to its client.
type ProcessorMetrics struct {
	// IsOwner says that this instance runs the handlers. Owner is the Config.Address of the instance that committed last.
	IsOwner bool
	Owner   string
	// IsLoading says that the state or a lookup is not ready, so View and Update wait. LoadLeft is the number of offsets that are
	// still to be read for that.
	IsLoading bool
	LoadLeft  int64

	// Lag is the number of offsets between the committed positions and the ends of the inputs. It is -1 if that is unknown.
	Lag int64
	// Clock is the processor's clock at its last commit. It is zero before the first record.
	Clock time.Time
	// Keys counts the live records of the state topic. A window, a timer and a key that expires have two each.
	Keys int64
	// Late counts the late records, and Dead the dead letters, since the processor's first start.
	Late, Dead int64

	// Stuck names the record, window or timer whose handler has failed or has not returned for a minute, or is "". No other is
	// handled meanwhile. StuckSince is when that began, and StuckErr is the last error. Only the owner knows them.
	Stuck      string
	StuckSince time.Time
	StuckErr   error
	// Holding has the partitions that hold the clock or the input, because they are offline or behind an open transaction.
	Holding []TopicPartition
	// Unhandled has the names of the windows and timers that are due, and have no handler.
	Unhandled []string

	// Err says why the instance cannot work for now, or why Run has returned. It is nil otherwise.
	Err error
}

// Processors is for package internals.
func (a admin) Processors() *client.Processors { return &a.e.processors }
