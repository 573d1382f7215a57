// Package backend declares all that package stream and the tools may ask of a backend, which is whatever runs a queue. It is not for
// users, so its interfaces may gain methods.
//
//	the backend                  Backend                   Attempt               stream.Queue
//	an engine                    its Admin                 stream.engineAttempt  stream.queueClient
//	a Runnel server              cluster.fullAdmin         keeper.heldJob        keeper.Worker
//	an elected keeper on Kafka   cluster.electedAdmin      keeper.heldJob        keeper.Worker
//
// stream.Jobs and stream.Delivery do what is the same everywhere, and pass the rest to a Backend or an Attempt. A stream.Queue is the
// backend's own value, with the loop of client.QueueRun. The last two backends send each call to a keeper, which passes it to the
// Backend of its engine. A share group has no Backend and no Attempt.
//
// Local and Host are optional, and only an engine has them. Code that uses Local has to work without it. Every other client has Cluster.
//
// The public types are type parameters, because this package lies below package stream. Package internals names the instances.
//
// # Invariants
//
//   - Each method has the effects and the errors of the public method that it names, on every backend.
//   - All methods are safe for concurrent use, and keep none of their arguments. A context is never nil.
//   - An engine checks its arguments, since they may come from another process.
//
// # Adding a method
//
// Implement it in stream/backend*.go and, with a call, in package keeper. TestDoor in stream/tests/queue fails until it has a case.
package backend

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Backend gives access to the queues of one client, by name. Most methods implement a method of stream.Jobs.
type Backend[QueueInfo, Job, JobFilter, JobState, ChildJob any] interface {
	Finder
	// QueueNames returns the names of all queues, sorted.
	QueueNames(ctx context.Context) ([]string, error)
	// PeekQueue returns a queue's topics, settings and members. It includes the counts of jobs, except on a Local, which would
	// have to read logs for them.
	PeekQueue(ctx context.Context, queue string) (QueueInfo, error)
	// PauseJobs is Pause or Resume.
	PauseJobs(ctx context.Context, queue string, paused bool) error
	// OpenIntake begins an Enqueue. Errors: kafka.ErrInvalidConfig unless the queue works on the topic.
	OpenIntake(ctx context.Context, queue, topic string) (Intake, error)

	GetJob(ctx context.Context, queue, id string) (Job, error)
	// WaitForJob implements Wait, or WaitFor if the ticket has a place.
	WaitForJob(ctx context.Context, queue string, t wait.Ticket) (Job, error)
	ListJobs(ctx context.Context, queue string, f JobFilter) iter.Seq2[Job, error]
	PageJobs(ctx context.Context, queue string, state JobState, from string, limit int) (jobs []Job, next string, err error)
	// CountDeadJobs groups the dead jobs by their errors, the most frequent first. If there are more than limit dead jobs, it counts a
	// sample of about that size. Each partition contributes its share, taken from the jobs that died first. It reads no record.
	// Errors: kafka.ErrInvalidConfig for a limit outside 1 to 100 000.
	CountDeadJobs(ctx context.Context, queue string, limit int) ([]DeadCount, error)
	// BusiestKeys returns a few keys that have several open jobs, the one with the most first.
	BusiestKeys(ctx context.Context, queue string) ([]BusyKey[Job], error)
	// ChangeJobs implements Cancel, CancelTree, RunNow, Reschedule and Erase. Only Reschedule uses at.
	ChangeJobs(ctx context.Context, queue string, change Change, f JobFilter, at time.Time) (int, error)
	SignalJob(ctx context.Context, queue, id, name string, value []byte) error

	// SendMessage implements job.Send, or job.SendOrStart if the letter has a start.
	SendMessage(ctx context.Context, queue string, letter mail.Letter) error
	// RepairJob is Rewind, or another operator.Repair.
	RepairJob(ctx context.Context, queue string, r operator.Repair) (repeated []string, err error)
	// JobTimeline is Timeline. The id is checked unless it is "".
	JobTimeline(ctx context.Context, queue string, at ledger.Place, id string) ([]timeline.Entry, error)
	// JobNote is Notes for one note of the handler.
	JobNote(ctx context.Context, queue, id, name string) (value []byte, ok bool, err error)
	// JobNotes implements Notes. If at is not nil, it finds the job there; a finished job has no notes.
	JobNotes(ctx context.Context, queue, id string, at *ledger.Place) (map[string][]byte, error)
	// ListNotes yields the handler's notes or the signals of a job, by name from first on. A signal's name has no prefix.
	ListNotes(ctx context.Context, queue string, at ledger.Place, kind jobtable.NoteKind, first string) iter.Seq2[client.Note, error]
	// PageUndos returns the next undos that the queue's jobs hold, for job.Queue.Rehearse.
	PageUndos(ctx context.Context, queue string, from query.UndoCursor) (query.UndoPage, error)
	// ListChildren yields the children of a job, sorted by name, from the name first on. A finished job has none.
	ListChildren(ctx context.Context, queue string, parent ledger.Place, first string) iter.Seq2[ChildJob, error]
	// CountChildren returns how many children a job has, and how many of those have not ended.
	CountChildren(ctx context.Context, queue string, parent ledger.Place) (all, open int64, err error)
}

// Finder is the part of a Backend that recurring jobs need.
type Finder interface {
	// FindOpenJob returns a queue of the topic in which the job with this id is open, and the job's state there, or else "".
	FindOpenJob(ctx context.Context, topic, id string) (queue, state string, err error)
}

// Change is what ChangeJobs does to the jobs that it selects.
type Change int8

// The numbers are sent to other processes.
const (
	Cancel     Change = 1
	RunNow     Change = 2
	Reschedule Change = 3
	CancelTree Change = 4
	// These two drop the undos.
	CancelWithoutUndo     Change = 5
	CancelTreeWithoutUndo Change = 6

	Erase Change = 7
)

// Order returns how a change cancels jobs, if it does.
func (c Change) Order() (_ rules.Order, cancels bool) {
	isTree := c == CancelTree || c == CancelTreeWithoutUndo
	skipsUndo := c == CancelWithoutUndo || c == CancelTreeWithoutUndo
	return rules.Order{IsTree: isTree, SkipsUndo: skipsUndo}, c == Cancel || isTree || skipsUndo
}

// Intake is what one call of stream.Jobs.Enqueue asks of its queue, before and after it produces the record.
type Intake interface {
	// Watch starts watching an id, so that the caller can learn which job a record with that id stands for. Call it before
	// producing the record, and call stop afterwards. jobOf returns the place of the job that blocks the id, or else the place of
	// the record itself. Its error is kafka.ErrInvalidRecord if the id belongs to another kind.
	Watch(id string) (jobOf func(ctx context.Context, record ledger.Place) (ledger.Place, error), stop func())
	// TicketAt returns the kind, the timestamp and the checksum of a job, as far as its record is still there.
	TicketAt(ctx context.Context, at ledger.Place) (wait.Ticket, error)
	// ReadReplacements has the queue read the earlier replacements in other partitions. Call it before producing a record with
	// the header Replace.
	ReadReplacements(ctx context.Context) error
	// Announce tells the queue that a record with the header Replace has been produced. From then on, no earlier record of the id
	// starts. kinds are the names of the record's kind. Announce returns kafka.ErrInvalidRecord if the id belongs to another kind, and only
	// logs any other failure.
	Announce(ctx context.Context, id string, record ledger.Place, kinds []string) error
}

// Attempt has the methods of a stream.Delivery. The records of Finish and Save are complete, and belong to the attempt.
type Attempt[Record, ChildJob any] interface {
	Finish(ctx context.Context, result []byte, next []Record) error
	Save(ctx context.Context, note client.Note, next []Record) error
	Saved(name string) (value []byte, ok bool, err error)
	// These are the methods of lease.Lease, for package job.
	Continue(ctx context.Context, round jobtable.Round) error
	Recall(from string) (client.Memory, error)
	PeekSignal(name string) (client.Arrival, error)
	PeekMessage(box string) (client.Arrival, error)
	Children(names []string) ([]ChildJob, error)
	BeginStep(step client.RunningStep)
	// Now returns a lower and an upper bound for the queue's clock. They differ by the duration of a call to another process.
	Now() (earliest, latest time.Time)
}

// Local is what a Backend knows only if it runs the queues in this process.
type Local interface {
	// WallClock returns the time by which jobs fall due.
	WallClock() time.Time
	// InVirtualTime reports whether package streamtest runs the engine in virtual time.
	InVirtualTime() bool
	// StepProbe returns the probe that streamtest.WithStepFaults has installed, or nil.
	StepProbe() client.StepProbe
	// ReadAhead has a queue read new records as Page does, so that the metrics do not count scheduled or held jobs as ready.
	ReadAhead(ctx context.Context, queue string) error
	// TopicUse returns what a queue has in a topic. Unlike Admin.Groups, it also counts the jobs of partitions whose logs cannot be read.
	TopicUse(queue, topic string) (TopicUse, error)
}

// TopicUse is what a queue has in one of its topics.
type TopicUse struct {
	IsOpen             bool // a member works on the topic, or waits for it
	OpenJobs, DeadJobs int64
}

// Host is what a keeper needs of its engine, beyond the Backend, to serve workers in other processes.
type Host[QueueConfig, Delivery any] interface {
	// JoinQueue is NewQueue for a worker in another process.
	JoinQueue(ctx context.Context, c QueueConfig, options member.Options) (*queue.Member, error)
	// DeliveryOf returns a delivery without a record, whose methods work on the lease.
	DeliveryOf(lease *lease.Lease) *Delivery
	// Pace returns a queue's Pace. If the queue is not open, Pace first has it read its new records, until ctx ends, because they
	// would otherwise all count as ready.
	Pace(ctx context.Context, queue string) (Pace, error)
}

// BusyKey is a key with its open jobs.
type BusyKey[Job any] struct {
	Jobs int64
	// IsAtLeast says that it may have more, because the queue has too many jobs or keys for an exact count.
	IsAtLeast bool
	// Job is one of them. Only its record is set.
	Job Job
}

// DeadCount is the number of dead jobs whose last errors are of one kind.
type DeadCount struct {
	ErrorKind string // see stream.JobFilter
	Jobs      int
}
