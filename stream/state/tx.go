package state

import (
	"time"

	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// The limits of a call, in bytes. Exceeding one fails the call with stream.ErrRecordTooLarge.
const (
	// MaxKey is the longest key. If a handler writes a longer key, its record is rejected. Reading such a key finds nothing.
	MaxKey = 16 << 10
	// MaxValue is the largest value, once it is encoded.
	MaxValue = 1_000_000
	// MaxWrites limits all that one call writes and produces. Each key and each record counts about 100 bytes more than it has.
	MaxWrites = 16 << 20
)

// Reader is a *Tx or a *View.
type Reader interface {
	reading() *tables.Reading
}

// View reads the state at one committed instant. It is valid until its function returns, and is not for concurrent use.
type View struct{ inner *tables.Reading }

func (v *View) reading() *tables.Reading { return v.inner }

// Tx is one call of a handler or of Update. It sees its own changes and those of all earlier calls. It is valid until its function
// returns, and is not for concurrent use.
type Tx struct{ call *owner.Call }

func (tx *Tx) reading() *tables.Reading { return &tx.call.Reading }

// Now returns the processor's clock, in UTC (Kafka's stream time). It returns the wall clock instead in Update, in a
// processor without inputs, and before the first record.
func (tx *Tx) Now() time.Time { return tx.call.Now() }

// Produce adds a record to the call's output, such as a job from job.Kind.Record. It neither keeps nor changes r. The record's Acks and
// Sequence are ignored.
//
// A job, which is a record with the header stream.HeaderKind, gets a token that derives from the handler's record, window or timer. So
// it keeps its stream.Delivery.Token if that is handled again after a restore. The jobs of an Update, and of a timer that was set for a
// time that had passed, get new tokens each time.
//
// The topic must exist. If it refuses the record, the call has failed, as if it had returned that error.
func (tx *Tx) Produce(r stream.Record) { tx.call.Produce(r, false) }

// Err returns the first error of the call, or nil. After that error, reads find nothing and writes do nothing. The call fails with it,
// unless its function returns an error that wraps it. So stream.Reject(tx.Err()) makes a dead letter of a record whose value is too large.
func (tx *Tx) Err() error { return tx.call.Reading.Err() }

// hasPassed reports whether all that was due up to a time has fired. Now can be ahead of that while a partition holds the clock.
func (tx *Tx) hasPassed(at time.Time) bool { return tx.call.HasPassed(at) }

// noteLate treats the call as Window.Add does when the window has closed. what is a noun and a name.
func (tx *Tx) noteLate(what, key string, at time.Time) { tx.call.NoteLate(what, key, at) }
