package job

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/stream"
)

const maxKindName = 255

// Kind is a type of job, whose arguments have the type A. Only Name is required.
type Kind[A any] struct {
	// Name is stored with each job, and has 1 to 255 bytes.
	Name string
	// FormerNames are the names that the kind had before. The handler also runs the jobs of those names, and a job with an id can be the
	// duplicate or the replacement of such a job. Keep a name until its jobs have gone and DedupWindow has passed.
	FormerNames []string
	// Topic is where the jobs go; "": the topic with the queue's name, or else the queue's first topic.
	Topic string
	// Key returns the key of a job, for QueueConfig.PerKey and for the choice of a partition. If Key is nil or returns "",
	// the job's id is its key, so that a job and the one that replaces it stay in order.
	Key func(args A) string
	// MaxAttempts replaces QueueConfig.MaxAttempts; 0: the queue's value. For attempts that end in a crash, the lower of the two limits
	// applies; see QueueConfig.MaxAttempts. In a share group, MaxAttempts cannot exceed the queue's.
	MaxAttempts int
	// Timeout is how long an attempt may take before its context ends; 0: QueueConfig.MaxRunTime, which it must not exceed.
	Timeout time.Duration
	// Backoff replaces QueueConfig.Backoff; nil: the queue's function.
	Backoff func(attempt int) time.Duration
	// Codec encodes the arguments; nil: JSON, which refuses the values that stream.JSONCodec refuses. A stored field that A lacks is
	// logged, and otherwise ignored. But if the same object also lacks a field that A always writes, the attempt fails with
	// ErrRenamedField, provided that Record has written the arguments. Queue.Rehearse finds both before a deploy.
	//
	// A job whose arguments do not decode is dead at once, unless the error comes from stream.RetryAfter or Snooze, which delay the job as
	// usual. The JSON methods of arguments, step values, signals, messages and results may return those two as well.
	Codec stream.Codec[A]
}

func (k *Kind[A]) checkName() error {
	if k.Name == "" || len(k.Name) > maxKindName {
		return invalid("Kind.Name has %d bytes, and needs 1 to %d", len(k.Name), maxKindName)
	}
	for _, name := range k.FormerNames {
		if name == "" || len(name) > maxKindName {
			return invalid("a former name of kind %q has %d bytes, and needs 1 to %d", k.Name, len(name), maxKindName)
		}
	}
	return nil
}

// Record returns a job as a record, for Job.Finish, All, a transaction, cron.Job.WithRecord or package outbox. q gives the
// default topic, and may be nil if the kind has a Topic. The record shares the values of the headers. It leaves out the token of
// another job, so you can pass the headers of a job or a record on.
//
// Errors: stream.ErrInvalidConfig; stream.ErrInvalidRecord if the arguments do not encode, the id is too long, or
// stream.Replace lacks an id.
func (k Kind[A]) Record(q *Queue, args A, headers ...stream.Header) (stream.Record, error) {
	if err := k.checkName(); err != nil {
		return stream.Record{}, err
	}
	r := stream.Record{Topic: k.Topic}
	if r.Topic == "" {
		if q == nil {
			return stream.Record{}, invalid("kind %q has no Topic, and the queue is nil", k.Name)
		}
		r.Topic = q.topic
	}
	id := lastHeader(headers, stream.HeaderJobID)
	if len(id) > stream.MaxJobID {
		return stream.Record{}, fmt.Errorf("%w: the id of a job of kind %q has %d bytes, the limit is %d",
			stream.ErrInvalidRecord, k.Name, len(id), stream.MaxJobID)
	}
	if len(id) == 0 && lastHeader(headers, stream.HeaderReplace) != nil {
		return stream.Record{}, fmt.Errorf("%w: a job of kind %q has stream.Replace, but no stream.JobID", stream.ErrInvalidRecord,
			k.Name)
	}
	var err error
	if r.Value, err = encodeArguments(k.Codec, args); err != nil {
		return stream.Record{}, fmt.Errorf("%w: the arguments of kind %q: %w", stream.ErrInvalidRecord, k.Name, err)
	}

	if k.Key != nil {
		if key := k.Key(args); key != "" {
			r.Key = []byte(key)
		}
	}
	if r.Key == nil && len(id) > 0 {
		r.Key = id
	}
	r.Headers = append(make([]stream.Header, 0, len(headers)+len(k.FormerNames)+2), headers...)
	r.Headers = slices.DeleteFunc(r.Headers, describesOtherJob)
	for _, name := range k.FormerNames {
		r.Headers = append(r.Headers, stream.Header{Key: kafka.HeaderFormerKind, Value: []byte(name)})
	}
	r.Headers = append(r.Headers, stream.Header{Key: headerTyped}, stream.Header{Key: stream.HeaderKind, Value: []byte(k.Name)})
	return r, nil
}

// describesOtherJob reports whether a header can only have been copied from another job, of which it tells what is not true of a new one.
func describesOtherJob(h stream.Header) bool {
	return records.IdentifiesJob(h) || h.Key == kafka.HeaderFormerKind || h.Key == kafka.HeaderUndone || h.Key == headerTyped
}

// Enqueue stores a job, and returns when that is durable. The headers are its options: stream.NotBefore, stream.NotAfter,
// stream.JobID, stream.Replace, and any of your own. A duplicate is no error; see Ticket.
//
// Errors: stream.ErrInvalidRecord if the id belongs to a job of another kind; those of Record and of stream.Jobs.Enqueue. After
// stream.ErrOutcomeUnknown the job may run, so give it an id if you repeat the call.
func (k Kind[A]) Enqueue(ctx context.Context, q *Queue, args A, headers ...stream.Header) (Ticket, error) {
	if q == nil {
		return Ticket{}, errNilQueue
	}
	r, err := k.Record(q, args, headers...)
	if err != nil {
		return Ticket{}, err
	}
	if err := q.checkTopic(k.Name, r.Topic); err != nil {
		return Ticket{}, err
	}
	if len(lastHeader(headers, stream.HeaderJobID)) > 0 {
		ticket, err := q.jobs.Enqueue(ctx, q.producer, &r)
		return Ticket{ticket, q}, err
	}

	// A job without an id is no duplicate. So this path avoids the queue's lock, and works on share groups.
	at, err := q.producer.ProduceSync(ctx, &r)
	if err != nil {
		return Ticket{}, err
	}
	return Ticket{hidden.Of(q.jobs).TicketOf(q.producer, &r, at), q}, nil
}

// Handle registers fn as the handler that Queue.Run calls for the jobs of this kind. What fn returns means the same as in
// stream.Queue.Run: nil accepts the job, and an error causes a retry after the backoff, unless the error comes from stream.Reject, Snooze
// or RetryAfter.
//
// Call Handle before Run. Run returns an error for each of these mistakes: a second handler for one name, a Topic that is not the
// queue's, a negative MaxAttempts or Timeout, and a Timeout above the queue's MaxRunTime.
func (k Kind[A]) Handle(q *Queue, fn func(ctx context.Context, j *Job[A]) error) {
	err := k.checkHandler(q, fn)
	if err == nil {
		err = register(q, &k, fn)
	}
	if err == nil {
		return
	}
	q.logger.Error("job handler not registered", "queue", q.config.Group, "error", err) // Run may have begun already
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.mistakes = append(q.mu.mistakes, err)
}

func register[A any](q *Queue, k *Kind[A], fn func(context.Context, *Job[A]) error) error {
	build := sync.OnceValue(func() int64 { return buildOf(fn) })
	var run handler = func(ctx context.Context, q *Queue, d *stream.Delivery, w watcher) error {
		j := &Job[A]{Delivery: d, codec: k.Codec}
		r := &j.run
		r.queue = q
		r.kind = k.Name
		r.build = build
		r.retry = Retry{MaxAttempts: k.MaxAttempts, Timeout: k.Timeout, Backoff: k.Backoff}
		r.delivery = d
		r.watcher = w
		return r.run(ctx, func(ctx context.Context) error {
			if mayRun, err := k.readArguments(r, &j.Args); !mayRun {
				return err
			}
			return fn(ctx, j)
		})
	}
	for _, name := range slices.Concat([]string{k.Name}, k.FormerNames) {
		if _, isTaken := q.handlers.LoadOrStore(name, run); isTaken {
			return invalid("kind %q has two handlers", name)
		}
		q.addKind(name, k.MaxAttempts)
	}
	return nil
}

func (k *Kind[A]) checkHandler(q *Queue, fn func(context.Context, *Job[A]) error) error {
	switch limits := &q.config; {
	case fn == nil:
		return invalid("the handler of kind %q is nil", k.Name)
	case k.MaxAttempts < 0 || k.Timeout < 0:
		return invalid("kind %q has a negative MaxAttempts or Timeout", k.Name)
	case q.exceedsMaxAttempts(k.MaxAttempts) && hidden.Of(q.jobs).Backend == nil:
		return invalid("kind %q has %d attempts; raise Config.Queue.MaxAttempts, which is %d", k.Name, k.MaxAttempts,
			limits.MaxAttempts)
	case k.Timeout > limits.MaxRunTime:
		return invalid("kind %q has a Timeout of %v; raise Config.Queue.MaxRunTime, which is %v", k.Name, k.Timeout,
			limits.MaxRunTime)
	}
	return cmp.Or(k.checkName(), q.checkTopic(k.Name, cmp.Or(k.Topic, q.topic)))
}
