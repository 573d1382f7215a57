package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/stream"
)

const defaultHistory = 24 * time.Hour

// Config configures Open. Only Name is required.
type Config struct {
	// Name is the name of the queue, and by default of its topic.
	Name string
	// Workers is how many handlers Run calls at a time; 0: Queue.Workers, or 1.
	Workers int
	// Queue has the other settings of the queue. Its Group is Name, and its Topics are by default only Name. A KeepFinished
	// of 0 means a day, and a negative one no history. A share group has no history.
	Queue stream.QueueConfig
	// Topic is passed to Admin.EnsureTopic for each topic of the queue. A topic that Open creates also gets
	// DeleteFinished, unless KeepRecords is set or the client has only share groups.
	Topic       stream.TopicConfig
	KeepRecords bool
	// Producer configures the producer of Enqueue. It must have no Name, no TransactionalID, and not AcksNone.
	Producer stream.ProducerConfig
	// Logger gets each job's first failure and its death, panics, and warnings of mistakes. Each of these is rate-limited to ten lines a
	// minute for a kind. Default: warnings and errors go to slog.Default. The signals and jobs that the queue drops go to the logger of
	// the client that runs the queue.
	Logger *slog.Logger
}

// Validate reports all invalid settings at once. The error matches stream.ErrInvalidConfig.
func (c *Config) Validate() error {
	queue := c.queueConfig()
	errs := []error{queue.Validate(), c.Topic.Validate(), c.Producer.Validate()}
	if c.Queue.Group != "" && c.Queue.Group != c.Name {
		errs = append(errs, invalid("Queue.Group is %q, and Name is %q", c.Queue.Group, c.Name))
	}
	if c.Queue.Workers != 0 && c.Queue.Workers != queue.Workers {
		errs = append(errs, invalid("Queue.Workers is %d, and Workers is %d", c.Queue.Workers, c.Workers))
	}
	if p := &c.Producer; p.Name != "" || p.TransactionalID != "" || p.Acks == stream.AcksNone {
		errs = append(errs, invalid("Producer has a Name, a TransactionalID or AcksNone"))
	}
	return errors.Join(errs...)
}

// queueConfig returns the queue's settings without the default history, which not every client accepts.
func (c *Config) queueConfig() stream.QueueConfig {
	queue := c.Queue
	queue.Group = c.Name
	queue.Workers = cmp.Or(c.Workers, queue.Workers)
	queue.KeepFinished = max(queue.KeepFinished, 0)
	queue.Topics = slices.Clone(queue.Topics)
	if len(queue.Topics) == 0 {
		queue.Topics = []string{c.Name}
	}
	return queue
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", stream.ErrInvalidConfig, fmt.Sprintf(format, args...))
}

// Queue enqueues and runs jobs of any kinds. It is safe for concurrent use.
type Queue struct {
	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	queuePart
	config   stream.QueueConfig // with its defaults
	topic    string             // of the kinds that name none
	logger   *slog.Logger
	producer stream.Producer
	queue    stream.Queue
	jobs     *stream.Jobs
	admin    stream.Admin
	probe    client.StepProbe // nil outside tests

	failsWhenFull bool               // as the producer does
	partitioner   stream.Partitioner // of the producer; nil: the default
	partitions    sync.Map           // from a topic to its partitionCount

	handlers sync.Map // from the name of a kind to its handler

	mu struct {
		sync.Mutex
		mistakes []error // of Handle
		warnings map[[2]string]bool
		kinds    []kinds.Kind       // that have handlers
		runs     int                // calls of Run that have not returned
		declare  func([]kinds.Kind) // see backend.Opening; nil on a share group
	}
}

type queuePart = hidden.Part[queueInside]

// queueInside is what package outbox can reach of a Queue.
type queueInside struct {
	Client stream.Client
	Name   string
}

// CheckTopic returns stream.ErrInvalidConfig unless the queue works on the topic of a kind.
func (*queueInside) CheckTopic(q *Queue, kind, topic string) error { return q.checkTopic(kind, topic) }

// handler makes one attempt at a job of its kind. The queue is the one that it is registered with, except in a rehearsal.
type handler func(ctx context.Context, q *Queue, d *stream.Delivery, w watcher) error

// Open creates the queue and its topics if they are missing. No job runs before Run.
//
// The queue has all features: on an engine, on a Runnel server, and on Kafka, where the instances elect one of themselves to run it.
// It is a share group instead with cluster.Options.ShareGroups, and on Kafka if a share group has its name already, which logs a warning.
//
// If the queue exists, settings such as PerKey apply only from Run to Close, so a program that only enqueues does not change them; see
// stream.QueueConfig. In a share group, Open itself stores them.
//
// Errors: stream.ErrInvalidConfig; cluster.ErrAccessDenied, which names the rights; those of Admin.EnsureTopic, Client.NewQueue and
// Client.NewProducer.
func Open(ctx context.Context, c stream.Client, config Config) (*Queue, error) {
	ctx = usercode.OrBackground(ctx)
	if usercode.IsNil(c) {
		return nil, invalid("the client is nil")
	}
	if err := config.Validate(); err != nil {
		return nil, err
	}
	if err := internals.PreferKeeper(ctx, c, config.Name); err != nil {
		return nil, err
	}
	logger := client.LoggerOrDefault(config.Logger)
	q := &Queue{
		config: config.queueConfig(), logger: client.RateLimitedLogger(logger), admin: c.Admin(), partitioner: config.Producer.Partitioner,
		failsWhenFull: config.Producer.FailWhenFull,
	}
	*hidden.Of(q) = queueInside{Client: c, Name: config.Name}
	q.mu.warnings = map[[2]string]bool{}
	q.topic = q.config.Topics[0]
	if slices.Contains(q.config.Topics, config.Name) {
		q.topic = config.Name
	}
	for _, topic := range q.config.Topics {
		switch err := ensureTopic(ctx, c.Admin(), topic, &config); {
		case errors.Is(err, kafka.ErrAccessDenied):
			return nil, fmt.Errorf("topic %s: %w; the queue needs Read on it, Write to enqueue, Create if it is missing, "+
				"and the rights of Admin.EnsureTopic for Config.Topic", topic, err)
		case err != nil:
			return nil, fmt.Errorf("topic %s: %w", topic, err)
		}
	}

	var err error
	opening := backend.Opening{
		PrefersKeeper: true, DefersSettings: true, Opened: func(declare func([]kinds.Kind)) { q.mu.declare = declare },
	}
	if q.queue, err = newQueue(backend.WithOpening(ctx, opening), c, &config); err != nil {
		return nil, err
	}
	if q.producer, err = c.NewProducer(ctx, config.Producer); err != nil {
		return nil, errors.Join(err, q.queue.Close(ctx))
	}
	q.jobs = cmp.Or(stream.JobsOf(c, config.Name), new(stream.Jobs)) // a user's fake of a client may have none
	if local, ok := hidden.Of(q.jobs).Backend.(backend.Local); ok {
		q.probe = local.StepProbe()
	}
	client.QueueFields{
		Workers: &q.config.Workers, MaxAttempts: &q.config.MaxAttempts,
		Lease: &q.config.Lease, MaxRunTime: &q.config.MaxRunTime, DrainTimeout: &q.config.DrainTimeout,
	}.SetDefaults()
	return q, nil
}

// ensureTopic gives DeleteFinished only to a new topic, since the records of an existing topic may be meant to stay.
func ensureTopic(ctx context.Context, admin stream.Admin, topic string, c *Config) error {
	ctx = client.ForQueue(ctx)
	_, err := admin.Topics(ctx, topic)
	isNew := errors.Is(err, stream.ErrUnknownTopic)
	// A cluster may only refuse to show the topic's settings. EnsureTopic tells whether it needs them.
	if err != nil && !isNew && !errors.Is(err, kafka.ErrAccessDenied) {
		return err
	}
	if isNew && !c.KeepRecords {
		deleting := c.Topic
		deleting.DeleteFinished = true
		if _, err := admin.EnsureTopic(ctx, topic, deleting); !errors.Is(err, stream.ErrUnsupported) {
			return err
		}
	}
	_, err = admin.EnsureTopic(ctx, topic, c.Topic)
	return err
}

// newQueue opens the queue, with the default history if the client can keep one.
func newQueue(ctx context.Context, c stream.Client, config *Config) (stream.Queue, error) {
	if config.Queue.KeepFinished == 0 {
		withHistory := config.queueConfig()
		withHistory.KeepFinished = defaultHistory
		if queue, err := c.NewQueue(ctx, withHistory); !errors.Is(err, stream.ErrUnsupported) {
			return queue, err
		}
	}
	return c.NewQueue(ctx, config.queueConfig())
}

// Jobs lets you find, cancel, move and retry the queue's jobs. In a share group, all their calls return stream.ErrUnsupported.
func (q *Queue) Jobs() *stream.Jobs { return q.jobs }

// Producer returns the producer of Enqueue, for example to send many records of Kind.Record in one call. Close closes it.
func (q *Queue) Producer() stream.Producer { return q.producer }

// Run calls the handlers until ctx ends or the queue is closed, and stops as stream.Queue.Run does. It gets only jobs of the kinds that
// have handlers here; see ErrUnknownKind.
//
// It returns stream.ErrInvalidConfig at once if there is no handler, or if a call of Kind.Handle was wrong.
func (q *Queue) Run(ctx context.Context) error {
	q.mu.Lock()
	err := errors.Join(q.mu.mistakes...)
	q.mu.Unlock()
	if err != nil {
		return err
	}
	for range q.handlers.Range {
		q.countRuns(1)
		defer q.countRuns(-1)
		return q.queue.Run(ctx, q.dispatch)
	}
	err = invalid("queue %q has no handler; call Kind.Handle before Run", q.config.Group)
	q.logger.Error("job queue does not run", "queue", q.config.Group, "error", err) // go q.Run(ctx) drops the error
	return err
}

func (q *Queue) countRuns(change int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.runs += change
	q.declareKinds()
}

// addKind records a kind that has got a handler, and tells the queue of it if Run is active.
func (q *Queue) addKind(name string, maxAttempts int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.kinds = append(q.mu.kinds, kinds.Kind{Name: name, MaxAttempts: int32(min(maxAttempts, math.MaxInt32))})
	if q.mu.runs > 0 {
		q.declareKinds()
	}
}

// declareKinds tells the queue which kinds this Queue value runs. While no Run is active it declares none, so that no job waits for this
// worker. The caller must hold mu.
func (q *Queue) declareKinds() {
	switch {
	case q.mu.declare == nil:
	case q.mu.runs > 0:
		q.mu.declare(q.mu.kinds)
	default:
		q.mu.declare(nil)
	}
}

func (q *Queue) dispatch(ctx context.Context, d *stream.Delivery) error {
	name := lastHeader(d.Headers, stream.HeaderKind)
	run, err := q.handlerOf(name)
	switch {
	case err != nil:
		q.logOutcome(ctx, string(name[:min(len(name), maxKindName)]), d, d.Attempt, err)
		return err
	case q.probe != nil:
		return run(ctx, q, d, q.newProbe(string(name), d))
	}
	return run(ctx, q, d, nil)
}

// handlerOf returns the handler of a kind. Errors: ErrUnknownKind.
func (q *Queue) handlerOf(name []byte) (handler, error) {
	if found, ok := q.handlers.Load(string(name)); ok {
		return found.(handler), nil
	}
	if len(name) == 0 {
		return nil, fmt.Errorf("%w: the record has no header %s", ErrUnknownKind, stream.HeaderKind)
	}
	return nil, fmt.Errorf("%w: this program has no handler for %.255q", ErrUnknownKind, name)
}

func (q *Queue) handles(kind string) bool {
	_, ok := q.handlers.Load(kind)
	return ok
}

func kindOf(headers []stream.Header) string { return string(lastHeader(headers, stream.HeaderKind)) }

// lastHeader returns the value of the last header with this key, which is the one that a queue uses, or nil.
func lastHeader(headers []stream.Header, key string) []byte {
	for _, h := range slices.Backward(headers) {
		if h.Key == key {
			return h.Value
		}
	}
	return nil
}

func (q *Queue) checkTopic(kind, topic string) error {
	if !slices.Contains(q.config.Topics, topic) {
		return invalid("kind %q has the topic %q, which is not in Config.Queue.Topics of queue %q", kind, topic, q.config.Group)
	}
	return nil
}

// Close stops Run as stream.Queue.Close does, and then closes the producer. It does not close the client. It is idempotent.
func (q *Queue) Close(ctx context.Context) error {
	err := q.queue.Close(ctx)
	return errors.Join(err, q.producer.Close(ctx))
}
