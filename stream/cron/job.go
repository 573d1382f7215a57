package cron

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/stream"
)

// Job is a record that is produced at each tick of a schedule. [Job.WithRecord] takes that record from a kind of package
// stream/job. Its bytes must not change until Run or Scheduler.Set returns.
type Job struct {
	// Name identifies the job across restarts and instances, in up to 200 bytes. Under a new name it is a new job.
	Name string
	// Schedule is an expression such as "30 2 * * MON-FRI", "@daily" or "@every 10m"; see Parse.
	Schedule string
	// Location is the schedule's time zone; nil: UTC. The type Schedule has the rule for daylight saving.
	Location *time.Location
	// Topic and Partition say where the records go. With Run, the key does not choose the partition, because the partition holds the
	// job's last tick, and must stay the same when the topic grows. With a Scheduler, the key chooses the partition as it does for any
	// record, and Partition must be 0.
	Topic     string
	Partition int32
	// Key is the record's key; nil: Name.
	Key   []byte
	Value []byte
	// Headers are the record's headers. The header runnel.tick is added after them. It holds the tick in milliseconds since 1970, as
	// decimal text; see Tick. The header runnel.outbox follows, with the tick's own token in place of any that Headers has.
	Headers []stream.Header
	// SkipIfOpen skips a tick while the job's last record is open, that is neither finished nor dead, in any queue that
	// has been opened on Topic. QueueConfig.DedupWindow does not matter. Each record gets a stream.JobID of its own for
	// this, so Headers must not have one. On a cluster it is ErrUnsupported, unless the client has opened the queue with a keeper first, or
	// has cluster.Options.FullQueues.
	SkipIfOpen bool
	// MaxLateness skips a tick that cannot be enqueued within this time, counted in whole seconds; 0: no limit. It does
	// not limit how long the record then waits in a queue.
	MaxLateness time.Duration
}

// WithRecord returns j with the topic, key, value and headers of r, in place of its own. It shares their bytes. For a job of
// package stream/job, pass the result of Kind.Record: each tick then runs the kind's handler, with the kind's attempts,
// timeout and backoff.
//
// A record without a key gets Name as its key. The partition is chosen as for any Job, so neither r.Partition nor the
// Partitioner of a queue's producer counts. Each tick has a timestamp of its own.
//
// All ticks have the same headers:
//
//   - With a stream.JobID, a tick is a duplicate while an earlier one is open, and for QueueConfig.DedupWindow after that.
//     With stream.Replace too, it takes the place of the open one. SkipIfOpen cannot be combined with an id.
//   - With stream.NotBefore, the ticks before that time all wait for it, and later ones do not wait.
//   - With stream.NotAfter, a queue cancels every tick after that time. The logger is warned of that.
func (j Job) WithRecord(r stream.Record) Job {
	j.Topic = r.Topic
	j.Key = r.Key
	j.Value = r.Value
	j.Headers = r.Headers
	return j
}

const (
	maxNameBytes = 200
	tickHeader   = "runnel.tick"
)

// validateJobs reports all invalid settings at once. The error matches stream.ErrInvalidConfig.
func validateJobs(jobs []Job) error {
	var errs []error
	named := make(map[string]bool, len(jobs))
	for _, job := range jobs {
		wrong := func(bad bool, what string) {
			if bad {
				errs = append(errs, job.invalid(what))
			}
		}
		wrong(job.Name == "", "Name is empty")
		wrong(len(job.Name) > maxNameBytes, "Name has more than "+strconv.Itoa(maxNameBytes)+" bytes")
		wrong(named[job.Name], "another job has the same Name")
		wrong(job.Topic == "", "Topic is empty")
		wrong(isOwnTopic(job.Topic), "Topic is one that this package keeps for itself")
		wrong(job.Partition < 0, "Partition is negative")
		wrong(job.MaxLateness < 0, "MaxLateness is negative")
		wrong(job.SkipIfOpen && slices.ContainsFunc(job.Headers, isJobID), "SkipIfOpen is set, and Headers has a JobID")
		if _, err := Parse(job.Schedule, job.Location); err != nil {
			errs = append(errs, job.describe(err))
		}
		named[job.Name] = true
	}
	return errors.Join(errs...)
}

func isJobID(h stream.Header) bool { return h.Key == stream.HeaderJobID }

func isReplace(h stream.Header) bool { return h.Key == stream.HeaderReplace }

func isDeadline(h stream.Header) bool { return h.Key == stream.HeaderDeadline }

func (j Job) describe(err error) error { return fmt.Errorf("cron job %q: %w", j.Name, err) }

func (j Job) invalid(what string) error {
	return j.describe(fmt.Errorf("%w: %s", stream.ErrInvalidConfig, what))
}

// source is what enqueues ticks: a Scheduler, or the calls of Run.
type source struct {
	scheduler string // its name; "" with Run
	// topicID is that of the topic with its state. It tells installations apart, since it is random, and a restore keeps it. It is zero
	// on a cluster whose topics have no ids.
	topicID [16]byte
}

// record returns the job's record for a tick.
func (j Job) record(from source, tick int64) stream.Record {
	r := stream.Record{Topic: j.Topic, Partition: j.Partition, Key: j.Key, Value: j.Value, Headers: records.WithoutToken(j.Headers)}
	if r.Key == nil {
		r.Key = []byte(j.Name)
	}
	if j.SkipIfOpen {
		r.Headers = append(r.Headers, stream.JobID(j.id(from.scheduler, tick)))
	}
	millis := strconv.AppendInt(nil, tick*1000, 10)
	r.Headers = append(r.Headers, stream.Header{Key: tickHeader, Value: millis})
	if from.topicID != [16]byte{} {
		r.Headers = records.WithToken(r.Headers, identity.Digest(fmt.Sprintf("%x %s", from.topicID, j.id(from.scheduler, tick))))
	}
	return r
}

// id returns the id by which SkipIfOpen finds a tick's record. No two ticks share one, so none is a duplicate.
func (j Job) id(scheduler string, tick int64) string {
	return fmt.Sprintf("cron/%s/%s@%d", scheduler, j.Name, tick)
}

func (j Job) maySkip() bool { return j.SkipIfOpen || j.MaxLateness > 0 }

// isTooLate reports whether MaxLateness skips a tick.
func (j Job) isTooLate(tick, now int64) bool {
	return j.MaxLateness > 0 && now-tick > int64(j.MaxLateness/time.Second)
}

// Tick returns the time, in UTC, for which Run or a Scheduler has scheduled a record. It returns false if the record has no valid header
// runnel.tick.
func Tick(r stream.Record) (time.Time, bool) {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key != tickHeader {
			continue
		}
		if millis, err := strconv.ParseInt(string(h.Value), 10, 64); err == nil {
			return time.UnixMilli(millis).UTC(), true
		}
	}
	return time.Time{}, false
}
