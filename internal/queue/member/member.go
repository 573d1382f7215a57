package member

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// Options are the settings that belong to one member.
type Options struct {
	Rate       float64 // starts a second; 0: no limit
	Prioritize bool    // its topics are served in their order, not in turn
	FromGroup  string  // see queue.Host.Reserve
	// Backoff becomes the backoff of the queue's external members, and remains so after this member has left.
	Backoff *client.JobBackoff

	// External, unless nil, describes a member in another process, which takes numbered leases.
	External *External
	// Rejoins says that the member has joined before, so it does not create the queue.
	Rejoins bool
	// DefersSettings says that its settings count in an existing queue only from when it first asks for a job.
	DefersSettings bool
}

// Member takes jobs of some of a queue's topics. Its methods are safe for concurrent use.
type Member struct {
	set        *Set
	holder     lease.Holder
	topicNames []string        // distinct
	topics     []*ledger.Topic // in the same order
	turn       int             // index of the topic that is asked next
	prioritize bool
	pacer      client.Pacer
	paceTimer  wheel.Timer
	paceAt     time.Time  // when that fires
	kinds      *kinds.Set // nil: it takes all
	draining   bool       // it acquires no more
	hasAsked   bool       // for a job, and its workers have not stopped since

	wish      wish              // zero until its settings count
	deferred  *deferredSettings // nil once they are applied
	external  *External         // nil for a session, and for a member in this process
	sessionOf string            // the external member's id, if it is a Session's
}

// New returns a member that is not in the set yet; see Enter.
func (s *Set) New(topics []string, options Options) *Member {
	m := &Member{set: s, prioritize: options.Prioritize, pacer: client.NewPacer(options.Rate), external: options.External}
	if options.External != nil {
		m.holder.MayFallSilent = true
		m.holder.Name = options.External.name()
	}
	m.paceTimer.Init(s.queue.Wake)
	m.topicNames = ledger.SortedSet(topics)
	if m.prioritize {
		slices.SortFunc(m.topicNames, func(a, b string) int { return slices.Index(topics, a) - slices.Index(topics, b) })
	}
	return m
}

// Topics returns the names of its topics, which must not be changed. It needs no lock.
func (m *Member) Topics() []string { return m.topicNames }

// SetEpoch changes the epoch with which an external member is described.
func (m *Member) SetEpoch(epoch int32) {
	m.set.queue.Mu.Lock()
	defer m.set.queue.Mu.Unlock()
	m.external.Epoch = epoch
}

// Declare says which kinds the member runs from now on. Without any, it takes all jobs.
func (m *Member) Declare(list []kinds.Kind) {
	set := kinds.NewSet(list)
	q := m.set.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	if !m.draining {
		q.Begin()
		m.setKinds(set)
		m.set.WakeForRequests()
	}
}

func (m *Member) setKinds(set *kinds.Set) {
	m.set.kinds.Change(m.kinds, set)
	m.kinds = set
}

// Acquire waits for up to max jobs and returns their leases, once their attempts are durable. It waits through storage
// errors. Errors: kafka.ErrClosed; ctx's, together with any error that holds jobs back.
func (m *Member) Acquire(ctx context.Context, max int) ([]*lease.Lease, error) {
	r := m.newRequest(ctx, max)
	m.set.queue.Mu.Lock()
	return r.await()
}

// Take is like Acquire, but returns numbered leases. number must be positive, and new for each call. o.Partitions is not needed. If
// o.Wait is set, Take returns no leases after that time, as Session.Take does.
func (m *Member) Take(ctx context.Context, number int64, o Order) ([]*lease.Lease, error) {
	r := m.newRequest(ctx, o.MaxJobs)
	r.terms.Number = number
	r.order = &o
	m.set.queue.Mu.Lock()
	return r.await()
}

// Acknowledge ends leases of this member; see lease.Set.Acknowledge.
func (m *Member) Acknowledge(acks ...lease.Ack) (*ledger.Commit, error) {
	return m.set.leases.Acknowledge(&m.holder, acks...)
}

// Renew restarts leases of this member; see lease.Set.Renew.
func (m *Member) Renew(leases ...*lease.Lease) ([]time.Time, error) {
	return m.set.leases.Renew(&m.holder, leases...)
}

// RenewNumbered restarts numbered leases, and assigns them to this member; see lease.Set.RenewNumbered.
func (m *Member) RenewNumbered(reports []lease.Report, allOrNone bool) (time.Duration, error) {
	return m.set.leases.RenewNumbered(&m.holder, reports, allOrNone)
}

// RenewInTransit restarts the leases of one call of Take; see lease.Set.RenewInTransit.
func (m *Member) RenewInTransit(number int64) { m.set.leases.RenewInTransit(&m.holder, number) }

// worksOn reports whether the member takes jobs of the topic.
func (m *Member) worksOn(t *ledger.Topic) bool { return slices.Contains(m.topics, t) }

// blockingError returns an error that keeps jobs from the member, or nil.
func (m *Member) blockingError() error {
	q := m.set.queue
	err := cmp.Or(q.StoreFailure.Err, q.CheckFence())
	for _, t := range m.topics {
		for _, p := range t.Partitions {
			if err == nil {
				err = p.BlockingError()
			}
		}
	}
	return err
}

// StopAcquiring makes waiting and later calls of Acquire return kafka.ErrClosed. Leases stay.
func (m *Member) StopAcquiring() {
	q := m.set.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	q.Begin()
	m.stopAcquiring()
}

func (m *Member) stopAcquiring() {
	m.draining = true
	m.hasAsked = false
	m.setKinds(nil)
	m.set.cancelRequests(func(r *Request) bool { return r.member == m })
	m.set.queue.Clock.Cancel(&m.paceTimer)
}

// Leave ends the member's requests and returns its leases, unless they are numbered. A Flush makes that durable. It is
// idempotent.
func (m *Member) Leave() { m.lockAndLeave(false) }

// LeaveToRejoin is Leave for a worker in another process that goes on running while its keeper stops. Its settings still count for a
// while, also under the next keeper.
func (m *Member) LeaveToRejoin() { m.lockAndLeave(true) }

func (m *Member) lockAndLeave(mayRejoin bool) {
	q := m.set.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	if !m.holder.HasLeft {
		q.Begin()
		m.leave(mayRejoin)
	}
}

func (m *Member) leave(mayRejoin bool) {
	s := m.set
	m.stopAcquiring()
	m.holder.HasLeft = true
	s.leases.GiveBack(&m.holder)
	delete(s.members, m)
	if m.isSession() {
		s.sessions--
	}
	s.queue.IsOpen = len(s.members) > 0
	s.removeWorker(m, mayRejoin)
	s.core.NoteExit()
}

// name returns the worker's name for timelines. It adds the start of the id and the host to the ClientID, which all instances of a
// program share.
func (e *External) name() string {
	name := fmt.Sprintf("%.100s %.6s", e.ClientID, e.ID)
	if host := strings.TrimPrefix(e.Host, "/"); host != "" {
		name += " at " + host
	}
	return strings.TrimSpace(name)
}
