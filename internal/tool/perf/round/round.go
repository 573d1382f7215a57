// Package round runs a workload once on a client, measures it, and checks each record.
//
// A round creates its topics, waits until each group has spread its partitions, and then has these phases (control.go):
//
//  1. The warm-up, or the writing of a backlog while the readers wait.
//  2. The measurement. Its latencies are those of the records that were due in it, whenever they arrive.
//  3. The rest: producers send what was due, and readers get all that was sent. A record that does not come is a loss.
//
// Each value begins with a stamp that names its producer, its number and when it was due (records.go). From those, a ledger for each group
// finds repeats and records out of order (ledger.go).
package round

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

// ErrFault is matched by the error for a record that was lost, repeated, damaged or out of order.
var ErrFault = errors.New("the check of the records failed")

// Config describes a round.
type Config struct {
	Workload workload.Workload
	// Values are the values that the records take in turn. They must not be changed.
	Values [][]byte
	// Prefix begins the names of all topics, groups and transactional ids. No such topic may exist.
	Prefix string
	// MaxRecords ends the round early. It is more than the records of the backlog.
	MaxRecords int64
	// IsEmbedded says that the client is an engine of the round's own. Its topics and groups are left, since the caller removes it whole.
	IsEmbedded bool
	// Dir is a directory on the disk of that engine.
	Dir string
	// IsRealTime lets producers keep their pace with the system's timers, which do not work in virtual time.
	IsRealTime bool
	// Progress, if not nil, is called several times a second, with the name of the phase and the records so far.
	Progress func(phase string, records int64)
}

// never is a time that does not come.
const never = math.MaxInt64

// A round has the state that producers, readers and the controller share. Its times count from began.
type round struct {
	Config
	client stream.Client
	began  time.Time
	fail   context.CancelCauseFunc
	meters *meters
	// backlog is the records that are written before the readers start.
	backlog int64

	topics    []*topic
	producers []*producer
	running   sync.WaitGroup // the readers

	// start is when the first record is due. It is set before the producers read it.
	start time.Duration
	// The measured records are those that are due from the first of these times and before the second. One that is not known is never.
	from, until atomic.Int64

	// wanted counts the records that producers have asked to send, also those beyond MaxRecords.
	wanted atomic.Int64

	warm, full signal // a quarter, or all, of MaxRecords has been sent
	mayRead    signal // the readers may begin
	hurry      signal // producers give up what they still owe, and jobs take no time

	jobTimes meanTime // of the jobs that slept to their end
	// These are how long the jobs of the hottest key, and those of all others, have waited for their start.
	hotWaits, otherWaits meanTime
}

// A topic has its own producers and groups.
type topic struct {
	name      string
	mayExist  bool
	producers []*producer
	groups    []*group
	jobs      *stream.Jobs // of the first group, if jobs have ids
}

// A signal is a channel that any goroutine may close.
type signal struct {
	c    chan struct{}
	give func()
}

func newSignal() signal {
	c := make(chan struct{})
	return signal{c, sync.OnceFunc(func() { close(c) })}
}

// Run runs one round. It removes its topics and groups before it returns, also after ctx has ended.
// Errors: ErrFault; ctx's; those of the client.
func Run(ctx context.Context, client stream.Client, c Config) (_ Result, err error) {
	ctx, fail := context.WithCancelCause(ctx)
	r := &round{
		Config: c, client: client, began: time.Now(), fail: fail, meters: newMeters(), backlog: BacklogRecords(c.Workload, c.Values),
		warm: newSignal(), full: newSignal(), mayRead: newSignal(), hurry: newSignal(),
	}
	r.from.Store(never)
	r.until.Store(never)
	defer func() {
		if ctx.Err() != nil {
			err = context.Cause(ctx) // other errors follow from it
		}
		fail(context.Canceled)
		err = errors.Join(err, r.remove(context.WithoutCancel(ctx)))
	}()
	if err := r.create(ctx); err != nil {
		return Result{}, err
	}
	return r.control(ctx)
}

func (r *round) now() time.Duration { return time.Since(r.began) }

func (r *round) isMeasured(due time.Duration) bool {
	return int64(due) >= r.from.Load() && int64(due) < r.until.Load()
}

func (r *round) progress(phase string, records int64) {
	if r.Progress != nil {
		r.Progress(phase, records)
	}
}

// create makes the topics, with their producers and readers.
func (r *round) create(ctx context.Context) error {
	w := r.Workload
	r.progress("creating topics", 0)
	for i := range w.Topics {
		r.topics = append(r.topics, r.newTopic(fmt.Sprintf("%s-t%d", r.Prefix, i)))
	}
	config := stream.TopicConfig{Partitions: w.Partitions}
	if limit := r.messageLimit(); limit > 0 {
		config.Config = map[string]string{"max.message.bytes": strconv.Itoa(limit)}
	}
	err := eachTopic(r.topics, func(t *topic) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		t.mayExist = true
		// A cancelled request could create its topic after the removal.
		if err := r.client.Admin().CreateTopic(context.WithoutCancel(ctx), t.name, config); err != nil {
			return fmt.Errorf("creating the topic %s: %w", t.name, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	// The clients come after all topics, since each new topic makes every member of a group look at its subscription.
	return eachTopic(r.topics, func(t *topic) error {
		if err := r.openProducers(ctx, t); err != nil {
			return err
		}
		if w.Groups == 0 {
			return nil // the group that checks the records starts after the measurement
		}
		return r.openReaders(ctx, t)
	})
}

func (r *round) newTopic(name string) *topic {
	t := &topic{name: name}
	for range r.Workload.Producers {
		p := r.newProducer(t)
		t.producers = append(t.producers, p)
		r.producers = append(r.producers, p)
	}
	for i := range max(r.Workload.Groups, 1) {
		t.groups = append(t.groups, r.newGroup(t, fmt.Sprintf("%s-g%d", name, i)))
	}
	if r.Workload.HasJobIDs {
		t.jobs = stream.JobsOf(r.client, t.groups[0].name)
	}
	return t
}

// messageLimit returns the size in bytes that the workload's batches need, or 0 if the default of 1 MiB is enough.
func (r *round) messageLimit() int {
	const defaultLimit, framing = 1 << 20, 1 << 10
	if need := max(largest(r.Values), int(r.Workload.BatchSize)) + framing; need > defaultLimit {
		return need
	}
	return 0
}

// closeTime limits the wait for the records and commits of a client that is being closed.
const closeTime = 10 * time.Second

// remove closes all clients, and deletes the groups and topics.
func (r *round) remove(ctx context.Context) error {
	r.progress("removing topics", 0)
	r.running.Wait()
	closing, cancel := context.WithTimeout(ctx, closeTime)
	defer cancel()
	_ = eachTopic(r.topics, func(t *topic) error {
		t.closeClients(closing)
		return nil
	})
	if r.IsEmbedded {
		return nil
	}
	err := eachTopic(r.topics, func(t *topic) error { return t.delete(ctx, r.client.Admin()) })
	if err != nil {
		return fmt.Errorf("topics and groups whose names begin with %s may be left: %w", r.Prefix, err)
	}
	return nil
}

// closeClients ignores errors: what the clients have not stored is about to be deleted.
func (t *topic) closeClients(ctx context.Context) {
	var wg sync.WaitGroup
	for _, p := range t.producers {
		if p.client != nil {
			wg.Go(func() { _ = p.client.Close(ctx) })
		}
	}
	for _, g := range t.groups {
		for _, c := range g.consumers {
			wg.Go(func() { _ = c.Close(ctx) })
		}
		for _, q := range g.queues {
			wg.Go(func() { _ = q.Close(ctx) })
		}
	}
	wg.Wait()
}

func (t *topic) delete(ctx context.Context, admin stream.Admin) error {
	if !t.mayExist {
		return nil
	}
	var errs []error
	for _, g := range t.groups {
		if err := admin.DeleteGroup(ctx, g.name); !errors.Is(err, stream.ErrUnknownGroup) {
			errs = append(errs, err)
		}
		if errors.Is(errors.Join(errs...), stream.ErrTimeout) {
			return errors.Join(errs...) // each further request would wait as long
		}
	}
	if err := admin.DeleteTopic(ctx, t.name); !errors.Is(err, stream.ErrUnknownTopic) {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// eachTopic calls fn for several topics at a time. It returns the first error, after which it starts no further call.
func eachTopic(topics []*topic, fn func(*topic) error) error {
	const atOnce = 16
	var next atomic.Int64
	var first atomic.Pointer[error]
	var wg sync.WaitGroup
	for range min(len(topics), atOnce) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(topics)) && first.Load() == nil; i = next.Add(1) - 1 {
				if err := fn(topics[i]); err != nil {
					first.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	wg.Wait()
	if err := first.Load(); err != nil {
		return *err
	}
	return nil
}
