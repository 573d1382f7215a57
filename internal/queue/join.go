package queue

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Member is a member with its queue.
type Member struct {
	*member.Member
	queue *Queue
}

// Queue returns the member's queue.
func (m *Member) Queue() *Queue { return m.queue }

// Join adds a member that works on settings.Topics. It creates the queue if needed, and stores the settings durably.
func (c *Coordinator) Join(
	ctx context.Context, name string, settings meta.Queue, options member.Options,
) (m *Member, err error) {
	if err := cmp.Or(CheckName(name), c.checkTopics(name, settings.Topics)); err != nil {
		return nil, err
	}

	err = c.change(ctx, func() error {
		if !c.Has(name) && options.Rejoins {
			return kafka.UnknownQueue(name)
		}
		if !c.Has(name) {
			// Normally join adds the topics. But a queue that replaces a consumer group gets them here, because it has to be their reader
			// from the moment at which the group is gone.
			first := settings
			first.Topics = nil
			if options.FromGroup != "" {
				first.Topics = ledger.SortedSet(settings.Topics)
			}
			if err := c.options.Host.Reserve(name, options.FromGroup, first, func() { c.add(name, first) }); err != nil {
				return err
			}
		}
		m, err = c.Queue(name).join(settings, options)
		return err
	})
	if err != nil {
		return nil, err
	}

	if err := m.queue.Flush(ctx); err != nil {
		m.Leave()
		return nil, err
	}
	return m, nil
}

// join adds a member with its topics, and has its settings count as the options say.
func (q *Queue) join(settings meta.Queue, options member.Options) (*Member, error) {
	q.ledger.Mu.Lock()
	defer q.ledger.Unlock()
	if err := cmp.Or(q.members.CheckDeadLetter(settings.DeadLetter), q.checkRemovalsStored()); err != nil {
		return nil, err
	}

	q.ledger.Begin()
	m := q.members.New(settings.Topics, options)
	q.members.Configure(m, settings, options)
	q.applyBounds()
	q.members.Admit(m)
	q.addTopics(m.Topics())
	q.members.Enter(m)
	return &Member{m, q}, nil
}

// noteEntry resumes all partitions and asks for a round, because a member or a session has joined.
func (q *Queue) noteEntry() {
	q.updateWatch()
	for _, p := range q.partitions() {
		p.resume()
		p.IsUsable() // a new partition gets its floor
		if q.members.Len() == 1 {
			q.ids.NoteUnreadAtOpen(p.Partition)
			q.unwinder.RecheckAll(p.Partition)
		}
	}
	q.wake()
}

// noteExit asks for a round, because a member or a session has left. If the queue is no longer open, noteExit also drops the cached
// batches and stops watching the wall clock.
func (q *Queue) noteExit() {
	q.updateWatch()
	if !q.ledger.IsOpen {
		q.wallWatch.Stop()
		for _, p := range q.ledger.Partitions() {
			p.Records.Drop()
		}
	}
	q.wake()
}

// Members describes the members, without sessions. Those in this process come first, then the external members by id.
func (q *Queue) Members() []member.Description {
	q.ledger.Mu.Lock()
	defer q.ledger.Mu.Unlock()
	return q.members.Describe()
}
