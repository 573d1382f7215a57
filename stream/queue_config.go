package stream

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// QueueConfig configures a Queue. Group and Topics are required.
//
// MaxAttempts, Lease, DeadLetter, PerKey, RatePerKey, DedupWindow, KeepDead, KeepFinished, KeepValues, HoldLateUndos, MaxOpenJobs,
// MaxWait and MaxOpenJobsPerKey are stored with the queue. They apply to all Queue values with that Group, and to the Kafka clients that
// work on the queue through stream/wire. If the open Queue values have different settings, the queue combines them:
//
//   - the lowest PerKey, RatePerKey, MaxOpenJobs, MaxWait and MaxOpenJobsPerKey that is set;
//   - the highest MaxAttempts, Lease, DedupWindow, KeepDead and KeepFinished. A default counts too, so an unset KeepDead keeps dead jobs
//     for ever;
//   - KeepValues and HoldLateUndos if any value sets them, and the newest DeadLetter that is set.
//
// The settings of a Queue stop counting when it is closed. DedupWindow, KeepDead and KeepFinished shorten only ten minutes later, even
// across a restart. In a share group, the last NewQueue decides alone.
//
// The other settings apply only to the Queue value that NewQueue returns. As an exception, those Kafka clients also get the
// Backoff and the MaxRunTime of the last NewQueue, even after its Queue has been closed.
type QueueConfig struct {
	// Group is the queue's name, of at most 255 bytes (group.id). A name is either a consumer group or a queue.
	Group string
	// Topics are the topics whose records are the queue's jobs. They are read from their log start, including partitions that are
	// added later. The queue waits for a topic that is missing. A topic remains part of the queue, with its backlog, until
	// Admin.DeleteOffsets removes it.
	Topics []string
	// Workers is how many handlers one call of Run runs at a time. The default is 1, and the maximum 100000.
	Workers int
	// MaxAttempts is the number of deliveries after which a failing record is dead (share.delivery.count.limit). The default is
	// 10. A negative value means no limit.
	//
	// A crash of the process uses an attempt of each job that was in work, unless its Run was stopping. If the process
	// keeps crashing, the queue looks for the job that causes it. From the second crash in a row on, it runs fewer of
	// those jobs at a time, while other jobs run as usual. A crash makes a job dead only if that job was in work alone,
	// so some jobs may get more than MaxAttempts attempts.
	MaxAttempts int
	// Backoff returns the delay after a failed attempt. Attempts are numbered from 1. The default starts at 1 s and triples up to
	// 1 h, with a jitter of ± 20 %. Backoff is called concurrently. A negative result means 0, and after a panic the default
	// applies.
	//
	// Steps of the wall clock do not affect a delay while the engine runs. After a restart, the wall clock decides how much of a
	// delay is left, but never more than the whole delay. A delay counts the time for which the host sleeps.
	Backoff func(attempt int) time.Duration
	// DeadLetter is a topic that gets a copy of each dead record (errors.deadletterqueue.topic.name). By default there is none.
	// The copy has the key, value and headers, and the headers __dlq.errors.topic, .partition, .offset, .group, .delivery.count
	// and .message. A crash can repeat the copy. A copy that fails is tried again; the record is dead meanwhile, and counts in
	// QueueStats.Dying too. If the topic refuses the copy, because it is too large or has no key, the record is dead without a
	// copy, and its reason says so. The topic must not be among the Topics of any open Queue value of this name.
	DeadLetter string
	// Lease is how long a delivery of Receive stays with its caller (share.record.lock.duration.ms). The default is 30 s. When
	// the lease runs out, the attempt has failed, and the record is available again at once. With a keeper,
	// Lease is also how long a handler of Run keeps its job without contact with the server.
	Lease time.Duration
	// MaxRunTime is how long a handler of Run may take before its context ends. The default is 1 h. A handler that keeps running
	// is counted, named by Admin.Explain, and logged after another second. It keeps its worker and its job until it returns, and its
	// result still decides the attempt. MaxRunTime also limits how long the heartbeats of a Kafka client renew the lease of a job.
	MaxRunTime time.Duration
	// DrainTimeout is how long running handlers keep their context when Run is stopping. The default is 30 s.
	DrainTimeout time.Duration
	// Interceptors are called in order, from many goroutines at once. OnConsume gets the records of each delivery
	// first. OnCommit is called for each record whose accept is durable, with the offset after it; earlier records may
	// still be open. See also HandlerInterceptor.
	Interceptors []ConsumerInterceptor

	// PerKey is how many jobs of one key in a partition may be started at a time. By default there is no limit. Each key has
	// PerKey slots, which go to its due jobs in the order of the log. A job that has started keeps its slot until it is finished
	// or dead, even while it waits for a retry or snoozes. With 1, for example, the second job of a key is held until the first has
	// succeeded, died or been cancelled. Records with a nil key are not limited, and no key delays another. A change of PerKey also
	// applies to the jobs that are already in the queue.
	PerKey int
	// Rate is how many jobs this Queue value starts in a second, retries included. By default there is no limit. Up to a rate of
	// 100, starts are evenly spaced. Above that they come in bursts, each with the starts of at most 50 ms.
	Rate float64
	// Prioritize serves Topics in their order, not in turn: a job starts only if no earlier topic has a job that can
	// start.
	Prioritize bool
	// DedupWindow is how long the id of an accepted job is remembered, according to Options.WallClock; see JobID. By default it
	// is not remembered. An id that has expired only because that clock jumped is remembered again if the clock is corrected
	// within a day, unless another job has taken it.
	DedupWindow time.Duration
	// KeepDead is how long a dead job is kept before it is dismissed, according to Options.WallClock. By default it is kept for
	// ever.
	//
	// A job that has expired only because that clock jumped is hidden at once, but dismissed up to a day later. If the clock is
	// corrected before then, the job reappears. Meanwhile Engine.Compact keeps its record, and the count of dead jobs can be too
	// high. The queue logs the jump. If a queue is opened after more than a week without a change, it treats that as a jump too.
	KeepDead time.Duration
	// FromGroup makes a new queue start at the committed offsets of this consumer group, if the group has any. The group must
	// have no members. If FromGroup equals Group, the consumer group becomes the queue, in one durable step. FromGroup has no
	// effect on a queue that already exists, so it can stay in the program.
	FromGroup string
	// KeepFinished is how long a job that was accepted, cancelled or replaced stays in the queue's history, according to
	// Options.WallClock. By default there is no history. Jobs lists a job in the history with its record, its times and its
	// result, so TopicConfig.DeleteFinished keeps the record that long. The history blocks no id; DedupWindow does that. It is
	// protected from jumps of the clock as described for KeepDead.
	//
	// When the disk is short of space, the oldest jobs leave the history early, and their number is logged; see Options.MinFree. On
	// Kafka, the space that counts is that of the keeper's cache.
	KeepFinished time.Duration
	// KeepValues makes the history keep the values of a job's steps, signals, messages and children in its timeline, up to 1024
	// bytes of each. The values may be secrets, so by default they are deleted when the job is finished. See Jobs.Timeline.
	KeepValues bool

	// RatePerKey is how many jobs of one key in a partition may start in a second, on all instances together. By default there is
	// no limit. A retry counts as a start, and so does a workflow that resumes after a wait. Up to a rate of 20, starts are at
	// least 1/RatePerKey apart. Above that they come in bursts, each with the starts of about 50 ms. The other jobs of the key
	// are held meanwhile, in the order of the log, and delay no other key. Records with a nil key are not limited.
	RatePerKey float64

	// HoldLateUndos leaves all late undos to an operator. By default the queue holds only some of them; job.Undo says which, and what
	// late means. Set this option if an undo contains a token, but finds its effect by something else, such as an order number.
	//
	// A held undo is a dead job, whose LastError begins with "late undo is held". No other job waits for it. Jobs.RunNow runs it only if
	// the filter has its Offset, its ErrorKind or that text as Error, so retrying all dead jobs does not.
	// Several run in no fixed order. Jobs.Cancel and KeepDead dismiss it.
	HoldLateUndos bool

	// MaxOpenJobs makes the queue full while it has that many jobs that are neither finished nor dead. Scheduled jobs count too. By
	// default there is no limit. Producers of the queue's topics then wait, or get a FullError; see ProducerConfig.FailWhenFull.
	//
	// While this bound and MaxWait have any room, they accept a call of ProduceAll or a transaction of any size. They never refuse work
	// that follows from a stored job: retries, steps, children, mail, undos, dead letters, and calls with the context of a handler. A
	// duplicate or a replacement is refused like a new job.
	//
	// In a queue with a keeper, a client may take 100 ms and a round trip to notice that the queue is full, and 10 s to notice that the
	// queue has got its first bound. If the keeper does not answer for 2 s, the client uses its last answer. On Kafka, the bounds apply
	// only to clients that have the queue open or use Jobs.Enqueue.
	//
	// A producer keeps the order of a partition. So if it gets a record that no bound refuses, such as one from a handler, it also sends
	// the earlier records that were waiting for room.
	MaxOpenJobs int
	// MaxWait makes the queue full while a new job would wait longer than this for a worker. By default there is no limit.
	//
	// The queue estimates the wait from the number of ready jobs and the workers' pace in the last minutes. While busy or paused workers
	// start no job, it takes the wait of the oldest ready job instead. FullError.RetryAfter says when to try again.
	//
	// Scheduled, held and retrying jobs do not count, nor do those that idle workers cannot start, such as jobs of an unknown kind.
	// Nothing is refused while the queue has no worker: before Run, after Close, or once no worker has held a job or waited for one for
	// 10 s. So set MaxOpenJobs too.
	MaxWait time.Duration
	// MaxOpenJobsPerKey makes the queue full for one key while that many jobs of the key, in all partitions and topics, are neither
	// finished nor dead. By default there is no limit. Records with a nil key are not limited. A call that waits for its key takes no
	// room under the other bounds, and delays no other key.
	//
	// A call of ProduceAll or a transaction is checked only at its first record for each key. A transaction that has already written to
	// the queue fails at a full key, and does not wait.
	//
	// Like MaxOpenJobs, the bound lets through work that follows from a stored job. It also lets through the outbox, recurring jobs,
	// processors, Process, forwarders and Kafka clients, because their wait would delay other keys. Their jobs still count towards it.
	//
	// In a queue with a keeper, the bound applies only to clients that have the queue open or use Jobs.Enqueue. A client learns of the
	// jobs of other clients as late as for MaxOpenJobs, so several clients can exceed the bound together. On Kafka, jobs in or behind an
	// open transaction do not count yet.
	//
	// The queue keeps a count in memory for each key that has open jobs. After a start, the first record with a key waits until the
	// queue has counted its backlog. Without PerKey or RatePerKey, a job that was in work or dead when the bound was set may count only
	// from its next start.
	MaxOpenJobsPerKey int
}

const maxQueueWorkers = 100_000

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig, and for a bad name also
// ErrInvalidGroup or ErrInvalidTopic.
func (c *QueueConfig) Validate() error {
	errs := []error{
		notNegative("Workers", c.Workers), notNegative("Lease", c.Lease), notNegative("MaxRunTime", c.MaxRunTime),
		notNegative("DrainTimeout", c.DrainTimeout),
	}
	for _, s := range meta.QueueSettings {
		if s.Min == 0 {
			errs = append(errs, notNegative(s.Name, s.Number(c)))
		}
	}
	invalid := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("%w: %w", kafka.ErrInvalidConfig, fmt.Errorf(format, args...)))
	}
	if n := len(c.Group); n == 0 || n > meta.MaxQueueName {
		invalid("%w", kafka.QueueErrorf(kafka.ErrInvalidGroup, "Group, the queue's name, has %d bytes, and needs 1 to %d", n,
			meta.MaxQueueName))
	}
	if len(c.Topics) == 0 {
		invalid("Topics is empty")
	}
	for _, t := range c.Topics {
		if err := kafka.CheckTopicName(t); err != nil {
			invalid("Topics: %w", err)
		}
	}
	if c.DeadLetter != "" {
		if err := kafka.CheckTopicName(c.DeadLetter); err != nil {
			invalid("DeadLetter: %w", err)
		} else if slices.Contains(c.Topics, c.DeadLetter) {
			invalid("DeadLetter %q is one of Topics", c.DeadLetter)
		}
	}
	if c.Workers > maxQueueWorkers {
		invalid("Workers is %d, the limit is %d", c.Workers, maxQueueWorkers)
	}
	if c.Rate < 0 || math.IsNaN(c.Rate) {
		invalid("Rate is %v, and must be 0 or more", c.Rate)
	}
	if c.RatePerKey < 0 || math.IsNaN(c.RatePerKey) || math.IsInf(c.RatePerKey, 0) {
		invalid("RatePerKey is %v, and must be a number from 0 on", c.RatePerKey)
	}
	if slices.Contains(c.Interceptors, nil) {
		invalid("Interceptors holds nil")
	}
	return errors.Join(errs...)
}

func (c *QueueConfig) setDefaults() {
	client.QueueFields{
		Workers: &c.Workers, MaxAttempts: &c.MaxAttempts,
		Lease: &c.Lease, MaxRunTime: &c.MaxRunTime, DrainTimeout: &c.DrainTimeout,
	}.SetDefaults()
	c.MaxAttempts = min(max(c.MaxAttempts, -1), math.MaxInt32) // it is stored as an int32
	c.PerKey = min(c.PerKey, math.MaxInt32)
	c.Interceptors = slices.Clone(c.Interceptors)
}
