package stream

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/queue/wait"
)

// An engine's Admin also implements backend.Backend. This file has the methods that apply to whole queues, and the methods of the
// optional interfaces.

type jobsBackend = backend.Backend[QueueInfo, Job, JobFilter, JobState, ChildJob]

var _ interface {
	jobsBackend
	backend.Local
	backend.Host[QueueConfig, Delivery]
} = admin{}

func (a admin) QueueNames(context.Context) (names []string, _ error) {
	for _, q := range a.e.b.Queues().Queues() {
		names = append(names, q.Name())
	}
	slices.Sort(names)
	return names, nil
}

func (a admin) PeekQueue(ctx context.Context, name string) (QueueInfo, error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return QueueInfo{}, err
	}
	settings, _ := q.Use()
	return newQueueInfo(&settings, q.Members()), nil
}

func (a admin) PauseJobs(ctx context.Context, name string, paused bool) error {
	q, err := a.queue(ctx, name)
	if err != nil {
		return err
	}
	return a.e.confirm(ctx, q.Operator.SetPaused(ctx, paused))
}

func (a admin) OpenIntake(ctx context.Context, name, topic string) (backend.Intake, error) {
	q, err := a.queue(ctx, name)
	if err != nil {
		return nil, err
	}
	return engineIntake{a.e, q}, q.Intake.CheckTopic(topic)
}

// engineIntake implements backend.Intake.
type engineIntake struct {
	engine *Engine
	queue  *queue.Queue
}

func (in engineIntake) Watch(id string) (func(context.Context, ledger.Place) (ledger.Place, error), func()) {
	watch := in.queue.Intake.WatchID(id)
	return watch.JobOf, watch.Close
}

func (in engineIntake) TicketAt(ctx context.Context, at ledger.Place) (wait.Ticket, error) {
	return in.queue.Waits.TicketAt(ctx, at)
}

func (in engineIntake) ReadReplacements(ctx context.Context) error {
	if in.queue.Intake.HasOnePartition() {
		return nil
	}
	return in.queue.Intake.ReadReplacements(ctx)
}

func (in engineIntake) Announce(ctx context.Context, id string, record ledger.Place, kinds []string) error {
	err := in.queue.Intake.Announce(ctx, id, record, kinds)
	if err == nil || errors.Is(err, ErrInvalidRecord) {
		return err
	}
	in.engine.o.Logger.Warn(client.WarnUnannounced, "queue", in.queue.Name(), "id", id, "error", err)
	return nil
}

func (a admin) WallClock() time.Time { return time.UnixMilli(a.e.b.NowMillis()) }
func (a admin) InVirtualTime() bool  { return a.e.b.Injection.VirtualTime.Load() }

func (a admin) StepProbe() client.StepProbe { return a.e.b.Injection.Steps }

func (a admin) ReadAhead(ctx context.Context, name string) error {
	q, err := a.e.b.QueueAdmin.Queue(name)
	if err != nil {
		return err
	}
	return q.Reader.CatchUp(ctx)
}

func (a admin) TopicUse(name, topic string) (backend.TopicUse, error) {
	q, err := a.e.b.QueueAdmin.Queue(name)
	if err != nil {
		return backend.TopicUse{}, err
	}
	d, err := q.Stats(stats.FromLogs)
	use := backend.TopicUse{IsOpen: slices.Contains(d.Missing, topic)}
	for _, p := range d.Partitions {
		if p.Topic == topic {
			use.IsOpen = use.IsOpen || p.Members > 0
			use.OpenJobs += p.Ready + p.Scheduled + p.Held + p.InWork + p.Waiting
			use.DeadJobs += p.Dead
		}
	}
	return use, err
}

// Engine returns the engine behind this Admin. internals.EngineOf and Erase use it to find the engine behind a Client.
func (a admin) Engine() *Engine { return a.e }

func (a admin) Pace(ctx context.Context, name string) (backend.Pace, error) {
	q, err := a.e.b.QueueAdmin.Queue(name)
	if err != nil {
		return backend.Pace{}, err
	}
	if _, members := q.Use(); members == 0 {
		partitions, _ := q.Reader.PartitionsOf(ctx, &query.Filter{})
		for _, p := range partitions {
			_ = q.Reader.BeginCatchUp(ctx, p, query.AllTasks).Finish(ctx) // what is left counts as ready
		}
	}
	d, err := q.Stats(stats.FromLogs)
	return backend.Pace{OldestReady: a.e.oldestReady(&d), Accepted: d.Counts.Accepted}, err
}

func (a admin) JoinQueue(ctx context.Context, c QueueConfig, options member.Options) (*queue.Member, error) {
	return a.e.joinQueue(ctx, &c, options)
}

func (a admin) DeliveryOf(lease *lease.Lease) *Delivery {
	name := queue.OfLease(lease).Name()
	q := &queueClient{engine: a.e, config: QueueConfig{Group: name}, txns: a.e.txnsOf(name)}
	attempt := q.newAttempt(lease, Record{Topic: lease.Topic, Partition: lease.Partition, Offset: lease.Offset})
	hidden.Of(&attempt.delivery).Attempt = attempt
	return &attempt.delivery
}
