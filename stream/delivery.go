package stream

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Delivery is one attempt at a record. Its bytes belong to the caller. Changing its fields does not change which record
// its methods, or Accept, Release and Reject, apply to.
//
// Its methods are safe for concurrent use. They return ErrLeaseLost once the attempt has ended, and ErrUnsupported in a share group.
// Finish and Save also return ErrLeaseLost for a job that has been replaced or whose record has left the log, and an error that matches
// both ErrLeaseLost and ErrJobCancelled for a job that has been cancelled.
type Delivery struct {
	Record
	ID       string    // the job's id, or ""; see JobID
	Attempt  int       // the number of this attempt, from 1; it is stored durably before the delivery
	Deadline time.Time // end of the lease
	Snoozed  bool      // a handler has returned Snooze for this job before; always false in a share group

	// NextTrace, if not nil, holds the headers traceparent and tracestate for the records that Finish and Save produce. By
	// default those records get the job's own trace headers. An interceptor sets it before the handler runs.
	NextTrace []Header

	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	deliveryPart
}

type deliveryPart = hidden.Part[deliveryInside]

// deliveryInside is what the other packages of this module can reach of a Delivery.
// It is zero if the application has made the delivery.
type deliveryInside struct {
	Attempt attempt // nil for a share group
	Steps   steps   // nil unless package job runs the delivery
	origin  deliveryOrigin
}

// steps knows the running steps of a workflow.
type steps interface {
	// Current returns the name of the step that the caller is in, or "".
	Current(ctx context.Context) string
}

type attempt = backend.Attempt[Record, ChildJob]

// The limits of results and notes. A call that would exceed one returns ErrRecordTooLarge, and changes nothing.
const (
	// MaxJobValue is the maximum size of a result, a note or a signal: 64 KiB. A step of package job may save 1 MiB.
	MaxJobValue = 64 << 10
	// MaxJobNotes is the maximum number of notes and signals that a job can have.
	MaxJobNotes = 10_000
	// MaxJobNoteBytes is the maximum total size of the names and values of all notes and signals of a job: 16 MiB.
	MaxJobNoteBytes = 16 << 20
	// MaxJobChildren is the maximum number of children that a job can have.
	MaxJobChildren = 100_000
)

var errNoEngine = fmt.Errorf("%w: a share group has no results, notes and children; %s", kafka.ErrUnsupported, kafka.NeedsKeeper)

func (d *Delivery) attempt() attempt {
	if d == nil {
		return nil
	}
	return hidden.Of(d).Attempt
}

func (d *Delivery) check(ctx context.Context) error {
	if d.attempt() == nil {
		return errNoEngine
	}
	return kafka.ContextError(ctx)
}

// Finish accepts the job, stores its result and produces the next records, atomically and with one sync. After a crash, either
// all three have happened, or the job runs again. What the handler returns afterwards is ignored. Finish keeps none of its
// arguments.
//
// The result may be nil. It goes to Jobs.Wait, to the job's parent, and into the history; see QueueConfig.KeepFinished.
//
// The records may go to any topics, and are partitioned by their keys. They are part of a transaction, so queues and
// ReadCommitted consumers see them once. A record without the header traceparent gets the job's trace headers. Each
// record gets a token that derives from the job's, in the header runnel.outbox; see Token.
//
// A record that goes to a topic of this queue and has the job's own id is the job's next round. Finish gives it the header
// Replace, so that DedupWindow does not drop it as a duplicate. If it has another kind, a repeat of either kind is its duplicate. If
// another record replaces the job meanwhile, the next round does not run.
//
// After ErrOutcomeUnknown, do not repeat the call: return the error, and the queue finds out whether the job has to run again.
// After any other error nothing has happened, and the attempt continues. Errors: ErrRecordTooLarge; those of Sender.ProduceSync;
// see also Delivery.
func (d *Delivery) Finish(ctx context.Context, result []byte, next ...Record) error {
	ctx = usercode.OrBackground(ctx)
	if err := d.check(ctx); err != nil {
		return err
	}
	records := d.copyNext(next)
	if d.setsTokens(records) {
		d.setTokensOfFinish(records)
	}
	return d.attempt().Finish(ctx, result, records)
}

// Save sets a note of the job and produces the next records, atomically, and returns when both are durable. A note is a named
// value that stays with the job. It survives attempts, crashes and the job's death, and is deleted when the job is finished. So a
// handler can skip the work that an earlier attempt has done, or show its progress. Save keeps none of its arguments.
//
// The name has 1 to 1024 bytes, and does not begin with "signal:". The records are handled as in Finish. A record with the
// header Child becomes a child of the job, which costs a second sync. Only the first Save of a name derives the tokens of its records,
// so give each batch of records a name of its own.
//
// After ErrOutcomeUnknown, return the error, and check with Saved in the next attempt. Errors: ErrInvalidRecord for an invalid
// name, or a name that a child already has; ErrInvalidConfig for a child in a topic of another queue; those of Finish.
func (d *Delivery) Save(ctx context.Context, name string, value []byte, next ...Record) error {
	return d.save(usercode.OrBackground(ctx), client.Note{Name: name, Value: value}, next)
}

// SaveNote is like Delivery.Save, but takes a whole client.Note. Package job uses it to save the calls of a workflow.
func (*deliveryInside) SaveNote(ctx context.Context, d *Delivery, note client.Note, next []Record) error {
	return d.save(ctx, note, next)
}

func (d *Delivery) save(ctx context.Context, note client.Note, next []Record) error {
	name := note.Name
	if err := d.check(ctx); err != nil {
		return err
	}
	if strings.HasPrefix(name, kafka.SignalPrefix) {
		return fmt.Errorf("%w: the note %.100q would be a signal, which only Jobs.Signal sets", kafka.ErrInvalidRecord, name)
	}
	records := d.copyNext(next)
	if d.setsTokens(records) {
		if err := d.setTokensOfSave(&note, records); err != nil {
			return err
		}
	}
	return d.attempt().Save(ctx, note, records)
}

// Saved returns the value of the job's note with this name. The value belongs to the caller. Jobs.Signal stores the signal
// "paid" as the note "signal:paid".
func (d *Delivery) Saved(name string) (value []byte, ok bool, err error) {
	if d.attempt() == nil {
		return nil, false, errNoEngine
	}
	return d.attempt().Saved(name)
}

// CheckedAttempt returns the delivery's attempt, or ErrUnsupported if it has none. Package job uses it.
func (in *deliveryInside) CheckedAttempt() (attempt, error) {
	if in.Attempt == nil {
		return nil, errNoEngine
	}
	return in.Attempt, nil
}

// Child returns the child that Save has given the job under this name.
func (d *Delivery) Child(name string) (child ChildJob, ok bool, err error) {
	if d.attempt() == nil {
		return ChildJob{}, false, errNoEngine
	}
	children, err := d.attempt().Children([]string{name})
	if err != nil || children[0].Name == "" {
		return ChildJob{}, false, err
	}
	return children[0], true, nil
}

// Now returns the time according to Options.WallClock, which is the clock that NotBefore and Suspend use. A worker in another process
// gets an estimate, which may be ahead of that clock but is never behind it. In a share group, Now returns time.Now.
func (d *Delivery) Now() time.Time {
	if d.attempt() == nil {
		return time.Now()
	}
	_, latest := d.attempt().Now()
	return latest
}

// Suspend returns an error that a handler of Queue.Run can return to make its job wait without occupying a worker. The job runs
// again when Options.WallClock reaches until, when a signal arrives, or when its last open child has ended. A zero until means no
// time limit. If a signal has arrived or the last child has ended during this attempt, the job runs again at once. The error may
// be wrapped.
//
// The job is scheduled meanwhile, and the attempt does not count. Unlike Snooze, Suspend gives up the job's slot (see
// QueueConfig.PerKey), so a parent and its child can have the same key. IsSnooze reports true for the error. In a share group Suspend
// acts as a Snooze, which lasts a minute if until is zero.
func Suspend(until time.Time) error {
	delay := time.Minute
	if !until.IsZero() {
		delay = time.Until(until)
	}
	return &kafka.Delayed{Delay: delay, IsSnooze: true, IsSuspension: true, Until: until}
}

// Replace returns a header that makes a record replace the open job with the same JobID. The old job is finished, with the
// outcome JobReplaced. So the record is never a duplicate, and the last record with an id always runs. Together with NotBefore,
// this debounces a job or moves it to another time. Without a JobID the header has no effect.
//
// The old job's descendants are cancelled, and the undos of its tree run before the new job starts. That also holds for a dead job
// with undos or children. Other dead jobs with the id stay, but Jobs.RunNow finishes them as replaced.
//
// Once Jobs.Enqueue has returned, no earlier record with the id starts, in any topic. If you use a plain producer, give all records
// of an id the same key, since order is kept only within a partition.
//
// If the old job is in work, its handler continues, and what it returns is ignored. The new job starts when that handler has returned or
// lost its lease, and waits for that in the state JobRetrying. After Receive, the acknowledgement counts as the return.
//
// A limit above 0 keeps a steady stream of replacements from postponing the job for ever. The job is then due at most limit after the due
// time of the first job that was replaced. Once that time has passed, a new record takes the old job's place in the queue. If the old job
// is in work by then, its success counts.
//
// Without a keeper, a cluster refuses the record with ErrUnsupported.
func Replace(limit time.Duration) Header {
	millis := max(limit, 0).Milliseconds()
	if limit%time.Millisecond > 0 {
		millis++
	}
	return Header{Key: HeaderReplace, Value: strconv.AppendInt(nil, millis, 10)}
}

// Child returns the header that makes a record of Delivery.Save a child of the job. The name has 1 to 1024 bytes, and is
// unique among the job's children. The record's topic must be one of the queue's.
//
// The parent is told when the child ends, whatever the outcome; see Delivery.Child and Suspend. The first outcome is final for
// the parent, with one exception: a parent that dies and is run again sees which of its dead children have succeeded since.
// Jobs.Cancel leaves the children of a job running, while Jobs.CancelTree cancels them too.
//
// The header has no effect on a record that is produced in any other way. Without a keeper, a cluster refuses the record with
// ErrUnsupported.
func Child(name string) Header { return Header{Key: kafka.HeaderChild, Value: []byte(name)} }
