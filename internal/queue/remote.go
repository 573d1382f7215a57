package queue

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// A remote member is a worker in another process: a member of a share group. It brings no settings, and takes the queue
// as it finds it. As in Kafka, its membership and its jobs are independent. A Member keeps the queue open and stands for
// the remote member in descriptions. A Session holds its jobs.

// Remote describes a worker in another process.
type Remote struct {
	ID, ClientID, Host, Rack string
	Epoch                    int32
}

// maxRemoteTopics is the number of topics up to which remote members may make a queue grow. All are stored in one value.
const maxRemoteTopics = 1000

// RemoteJoin is what a remote member joins with.
type RemoteJoin struct {
	Remote Remote
	Topics []string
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
		if err := c.options.Host.Claim(name, "", first, func() { q = c.add(name, first) }); err != nil {
			return err
		}
		q.mu.Lock()
		q.settingsUnsaved = true
		q.mu.Unlock()
		return q.Flush(ctx)
	})
	return q, err
}

// checkSettingsKnown returns an error if damage has taken the settings. Only the program can store them again.
func (q *Queue) checkSettingsKnown() error {
	if q.settings.MaxAttempts == 0 {
		return fmt.Errorf("%w: the settings of queue %q; open it to store them again", kafka.ErrCorrupt, q.name)
	}
	return nil
}

// JoinRemote adds a remote member, and durably adds its topics. The member takes no jobs; see OpenSession.
// Errors: kafka.ErrInvalidConfig, ErrCorrupt.
func (q *Queue) JoinRemote(ctx context.Context, in RemoteJoin) (m *Member, err error) {
	err = q.coordinator.change(ctx, func() error {
		m, err = q.joinRemote(in)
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

func (q *Queue) joinRemote(in RemoteJoin) (*Member, error) {
	if err := q.lock(); err != nil {
		return nil, err
	}
	defer q.unlock()
	if err := cmp.Or(q.checkSettingsKnown(), q.checkRemovalsStored()); err != nil {
		return nil, err
	}
	known := q.settings.Topics
	total := len(sortedSet(known, in.Topics))
	switch {
	case slices.Contains(in.Topics, q.settings.DeadLetter):
		return nil, fmt.Errorf("%w: %q is the dead-letter topic of queue %q", kafka.ErrInvalidConfig,
			q.settings.DeadLetter, q.name)
	case total > max(len(known), maxRemoteTopics):
		return nil, fmt.Errorf("%w: queue %q would have more than %d topics", kafka.ErrInvalidConfig, q.name,
			maxRemoteTopics)
	}

	m := newMember(q, in.Topics, MemberOptions{})
	m.remote = &in.Remote
	if total > len(known) {
		q.addTopics(m.topicNames)
	}
	for tp, start := range in.Starts {
		_, isKnown := slices.BinarySearch(known, tp.Topic)
		if p := q.partition(tp); start.isIn(p) && !isKnown {
			if err := loadForRestart([]*partition{p}); err != nil {
				return nil, err
			}
			p.restartAt(start.Offset)
		}
	}
	q.enter(m)
	return m, nil
}

// SetEpoch changes the epoch with which a remote member is described.
func (m *Member) SetEpoch(epoch int32) {
	m.queue.mu.Lock()
	defer m.queue.mu.Unlock()
	m.remote.Epoch = epoch
}

// Edit durably changes the settings, other than the topics. edit gets a copy, and runs with the queue locked. With
// dryRun the result is only checked. Errors: edit's; kafka.ErrInvalidConfig, ErrCorrupt.
func (q *Queue) Edit(ctx context.Context, dryRun bool, edit func(*meta.Queue) error) error {
	return q.coordinator.change(ctx, func() error {
		if err := q.edit(dryRun, edit); err != nil {
			return err
		}
		return q.Flush(ctx)
	})
}

func (q *Queue) edit(dryRun bool, edit func(*meta.Queue) error) error {
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlock()
	if err := q.checkSettingsKnown(); err != nil {
		return err
	}
	settings := q.settings
	settings.GroupConfig = maps.Clone(settings.GroupConfig)
	if err := edit(&settings); err != nil {
		return err
	}
	if err := q.checkDeadLetter(settings.DeadLetter); err != nil || dryRun {
		return err
	}

	q.settings = settings
	q.settingsUnsaved = true
	for _, p := range q.partitions() {
		p.resume() // PerKey and the windows have their tasks
	}
	return nil
}

// MemberDescription is a member at one moment.
type MemberDescription struct {
	Remote Remote   // zero for a member in this process
	Topics []string // must not be changed
	InWork int      // jobs that it holds
}

// Members describes the members, without sessions. Those in this process come first, then the remote members by id.
func (q *Queue) Members() []MemberDescription {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.describeMembers()
}

// RemoteMembers is Members without those in this process.
func (q *Queue) RemoteMembers() []MemberDescription { return remoteAmong(q.Members()) }

func remoteAmong(members []MemberDescription) []MemberDescription {
	return slices.DeleteFunc(members, func(m MemberDescription) bool { return m.Remote.ID == "" })
}

func (q *Queue) describeMembers() (all []MemberDescription) {
	inSessions := map[string]int{}
	for m := range q.members {
		if m.isSession() {
			inSessions[m.sessionOf] += m.inWork
		}
	}
	for m := range q.members {
		switch {
		case m.isSession():
		case m.remote != nil:
			all = append(all, MemberDescription{*m.remote, m.topicNames, m.inWork + inSessions[m.remote.ID]})
		default:
			all = append(all, MemberDescription{Topics: m.topicNames, InWork: m.inWork})
		}
	}
	slices.SortFunc(all, func(a, b MemberDescription) int {
		return cmp.Or(cmp.Compare(a.Remote.ID, b.Remote.ID), slices.Compare(a.Topics, b.Topics))
	})
	return all
}
