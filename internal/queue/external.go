package queue

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Workers in other processes come through these calls: Kafka clients as external members with sessions (package member), and Queue
// values with numbered leases (package lease).

// maxExternalTopics is the number of topics up to which external members may make a queue grow. The limit exists because all topic names
// are stored in one value.
const maxExternalTopics = 1000

// ExternalJoin is what an external member joins with.
type ExternalJoin struct {
	External member.External
	Topics   []string
	// Starts has the first offsets in topics that are new to the queue; the others are ignored. The logs must be durable
	// up to them. A partition without one, or whose topic has been replaced since, is read from its log start.
	Starts map[kafka.TopicPartition]Start
}

// Ensure returns the queue of that name. If there is none, it durably creates one without topics.
// Errors: kafka.ErrInvalidGroup, ErrInconsistentProtocol; ErrCorrupt if damage may have taken the queue.
func (c *Coordinator) Ensure(ctx context.Context, name string, first meta.Queue) (*Queue, error) {
	if q := c.Queue(name); q != nil {
		return q, nil
	}
	if err := CheckName(name); err != nil {
		return nil, err
	}
	var q *Queue
	err := c.change(ctx, func() error {
		if q = c.Queue(name); q != nil {
			return nil
		}
		if err := c.options.Store.CheckQueue(name); err != nil {
			return err
		}
		if err := c.options.Host.Reserve(name, "", first, func() { q = c.add(name, first) }); err != nil {
			return err
		}
		q.ledger.Mu.Lock()
		q.ledger.AreSettingsUnsaved = true
		q.ledger.Mu.Unlock()
		return q.Flush(ctx)
	})
	return q, err
}

// JoinExternal adds an external member, and durably adds its topics. The member takes no jobs; see OpenSession.
// Errors: kafka.ErrInvalidConfig, ErrCorrupt.
func (q *Queue) JoinExternal(ctx context.Context, in ExternalJoin) (m *Member, err error) {
	err = q.coordinator.change(ctx, func() error {
		m, err = q.joinExternal(in)
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := q.Flush(ctx); err != nil {
		m.Leave()
		return nil, err
	}
	return m, nil
}

func (q *Queue) joinExternal(in ExternalJoin) (*Member, error) {
	if err := q.ledger.Lock(); err != nil {
		return nil, err
	}
	defer q.ledger.Unlock()
	if err := cmp.Or(q.ledger.CheckSettingsKnown(), q.checkRemovalsStored(), q.coordinator.checkTopics(q.Name(), in.Topics)); err != nil {
		return nil, err
	}
	known := q.ledger.Settings.Topics
	total := len(ledger.SortedSet(known, in.Topics))
	switch {
	case slices.Contains(in.Topics, q.ledger.Settings.DeadLetter):
		return nil, fmt.Errorf("%w: %q is the dead-letter topic of queue %q", kafka.ErrInvalidConfig,
			q.ledger.Settings.DeadLetter, q.ledger.Name)
	case total > max(len(known), maxExternalTopics):
		return nil, fmt.Errorf("%w: queue %q would have more than %d topics", kafka.ErrInvalidConfig, q.ledger.Name,
			maxExternalTopics)
	}

	m := q.members.NewExternal(in.Topics, &in.External)
	if total > len(known) {
		q.addTopics(m.Topics())
	}
	for tp, start := range in.Starts {
		_, isKnown := slices.BinarySearch(known, tp.Topic)
		if p := q.partition(tp); start.isIn(p) && !isKnown {
			if err := q.loadForRestart([]*partition{p}); err != nil {
				return nil, err
			}
			p.restartAt(start.Offset)
		}
	}
	q.members.Enter(m)
	return &Member{m, q}, nil
}

// OpenSession opens a share session for an external member; see member.Set.OpenSession.
func (q *Queue) OpenSession(memberID string) (*member.Session, error) {
	return q.members.OpenSession(memberID)
}

// FindLease looks up a numbered lease; see lease.Set.Find.
func (q *Queue) FindLease(id lease.ID) (*lease.Lease, lease.Status, error) { return q.leases.Find(id) }

// AcknowledgeNumbered ends numbered leases; see lease.Set.AcknowledgeNumbered.
func (q *Queue) AcknowledgeNumbered(reports []lease.Report, allOrNone bool) (*ledger.Commit, error) {
	return q.leases.AcknowledgeNumbered(reports, allOrNone)
}

// ReturnNumbered gives back jobs that never reached their worker; see lease.Set.ReturnNumbered.
func (q *Queue) ReturnNumbered(numbers map[int64]bool) error { return q.leases.ReturnNumbered(numbers) }
