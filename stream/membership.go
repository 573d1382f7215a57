package stream

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/group"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// phase is where a consumer stands in its group.
type phase int8

const (
	phaseOut     phase = iota // not a member
	phaseJoining              // waits for the answer to its Join
	phaseSyncing              // waits for the answer to its Sync
	phaseIn                   // has its assignment
)

// membership is a consumer's side of the group protocol. The consumer's lock guards it; only the goroutine that polls
// moves it on, step by step (attend), and everybody may end it.
type membership struct {
	phase      phase
	id         string // "" until the group has given one
	generation int32  // of the assignment, -1: none
	// that the group has begun with this member, -1: none. Later than generation until its assignment has been taken up
	begun   int32
	since   map[string]int64 // by topic: partitions that were made later are read from their first record
	attempt int              // number of the last request; see answers
	again   bool             // join again, for a reason of the consumer's own
	leads   bool
	// topics is what the consumer said that it subscribes to, counts, for the leader, how many partitions the topics of
	// all members have in the assignment; as of changes.
	topics  []string
	counts  map[string]int32
	changes int64
	wait    time.Duration // after the last request, which the group could not write down: until then no other one
	until   time.Time
	left    []group.Identity // members that the consumer has ceased to be, and the group does not know
	had     []TopicPartition // what was given up for the rebalance that goes on
	lost    []TopicPartition // what was taken away, and the listener has not heard of
	fatal   error            // another instance has taken the place
	evicted *PollTimeoutError
}

// followed puts the generation that has begun in the place of id's, if the consumer is still in that one: it has not
// taken up the next assignment, and until it does nobody else has what it has, cs among it. It reports whether that is
// so.
func (c *consumer) followed(id *group.Identity, cs []broker.Commit) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := &c.mu.member
	if m.id != id.MemberID || m.generation != id.Generation {
		return false
	}
	for _, o := range cs {
		if t := c.mu.byTP[o.Partition.TopicPartition()]; t == nil || t.p != o.Partition {
			return false
		}
	}
	switch m.phase {
	case phaseSyncing:
		id.Generation = m.begun
		return true
	case phaseJoining:
		if j, _ := c.answers.get(); j != nil && j.Err == nil {
			id.Generation = j.Generation
			return true
		}
	}
	return false
}

// grouped reports whether the consumer has to be a member of its group; c.mu is held.
func (c *consumer) grouped() bool { return c.c.Group != "" && !c.mu.sub.empty() }

// identity says who the consumer is; c.mu is held.
func (c *consumer) identity() group.Identity {
	m := &c.mu.member
	if m.id == "" {
		return group.Identity{Group: c.c.Group, Generation: -1}
	}
	return group.Identity{Group: c.c.Group, MemberID: m.id, InstanceID: c.c.InstanceID, Generation: m.generation}
}

// attend does what the group and the topics ask for, as far as it goes without waiting for others. c.polling is held.
func (c *consumer) attend(ctx context.Context) error {
	if c.c.Group == "" {
		return nil
	}
	for {
		step, err := c.nextStep()
		if step == nil || err != nil {
			return err
		}
		if err := step(ctx); err != nil {
			return err
		}
	}
}

// nextStep returns what is to be done next, nil if there is nothing, or only to wait.
func (c *consumer) nextStep() (step func(context.Context) error, err error) {
	if err := c.lockToPoll(); err != nil {
		return nil, err
	}
	defer c.mu.Unlock()
	m := &c.mu.member
	switch {
	case len(m.lost) > 0:
		return c.tellLost, nil
	case m.evicted != nil:
		err, m.evicted = m.evicted, nil
		return nil, err
	case m.fatal != nil:
		return nil, m.fatal
	case !c.grouped():
		return nil, nil
	case m.wait > 0 && time.Now().Before(m.until):
		return nil, nil
	}
	switch {
	case m.phase == phaseOut:
		return c.join, nil
	case m.phase != phaseIn && !c.answers.there(m.phase):
		return nil, nil
	case m.phase == phaseJoining:
		return c.onJoined, nil
	case m.phase == phaseSyncing:
		return c.onSynced, nil
	case c.summoned.Swap(false):
		return c.askGroup, nil
	case m.changes != c.e.b.Changes():
		return c.lookAtTopics, nil
	case m.again:
		return c.rejoin, nil
	}
	return nil, nil
}

// summon is what the group calls when there is something to ask it for.
func (c *consumer) summon() {
	c.summoned.Store(true)
	c.waiter.Wake()
}

// rejoin joins again: what goes elsewhere is given up before, all of it unless the group is cooperative.
func (c *consumer) rejoin(ctx context.Context) error {
	c.mu.Lock()
	topics := c.matching()
	var up []TopicPartition
	for _, t := range c.mu.tracks {
		if !c.cooperative || !slices.Contains(topics, t.tp.Topic) {
			up = append(up, t.tp)
		}
	}
	if len(up) > 0 { // else they were given up for a rebalance that has not come to its end
		c.mu.member.had = up
	}
	attempt := c.mu.member.attempt
	c.mu.Unlock()
	if ended, err := c.giveUp(ctx, up, attempt); ended || err != nil {
		return err
	}
	return c.join(ctx)
}

// giveUp commits where the consumer stands, tells the listener, and takes partitions out of the assignment. ended:
// meanwhile the membership has ended, or begun anew, and attempt is not the last request any more. A context that ends
// before the commit leaves everything as it is, to be done by the next poll.
func (c *consumer) giveUp(ctx context.Context, tps []TopicPartition, attempt int) (ended bool, err error) {
	if len(tps) > 0 {
		if err := c.lastCommit(ctx); err != nil {
			if ctx.Err() != nil {
				return false, ctx.Err()
			}
			c.e.o.Logger.Warn("commit before partitions are given up", "group", c.c.Group, "error", err)
		}
		c.tell(RebalanceListener.Revoked, tps)
	}
	c.mu.Lock() // also when Close has begun, which is not to tell of them again
	defer c.mu.Unlock()
	c.assign(c.without(tps))
	return c.mu.member.attempt != attempt, nil
}

// without is the assignment but for some partitions; c.mu is held.
func (c *consumer) without(tps []TopicPartition) (ps []*broker.Partition) {
	for _, t := range c.mu.tracks {
		if !slices.Contains(tps, t.tp) {
			ps = append(ps, t.p)
		}
	}
	return ps
}

// join sends the request for the next generation.
func (c *consumer) join(context.Context) error {
	if err := c.lockToPoll(); err != nil {
		return err
	}
	m := &c.mu.member
	m.changes = c.e.b.Changes() // before the topics: one that is missed now is seen next time
	m.topics = c.matching()
	m.again = false
	attempt := c.request(phaseJoining)
	owned := m.had
	if c.cooperative {
		owned = c.assigned()
	}
	r := group.JoinRequest{
		Group: c.c.Group, MemberID: m.id, InstanceID: c.c.InstanceID, ClientID: c.c.Group, ProtocolType: group.ConsumerProtocol,
		SessionTimeout: c.c.SessionTimeout, RebalanceTimeout: c.c.MaxPollInterval, Notify: c.summon,
		Since:  c.mu.sub.wanted(m.topics),
		Synced: func(s group.Synced) { c.answered(attempt, func(a *answers) { a.synced = &s }) },
	}
	for _, a := range c.assignors {
		s := group.NewSubscription(a, m.topics, owned, m.generation)
		if !c.cooperative && a.Name() != group.Sticky().Name() {
			s.Owned = nil
		}
		r.Protocols = append(r.Protocols, group.Protocol{Name: a.Name(), Metadata: s.Append(nil)})
	}
	c.mu.Unlock()
	c.summoned.Store(false)
	id := c.e.b.JoinGroup(r, func(j group.Joined) {
		c.answered(attempt, func(a *answers) { a.joined = &j })
	})
	c.mu.Lock()
	defer c.unlock()
	switch {
	case id == "":
	case m.attempt == attempt:
		m.id = id
		c.startPollTimer()
	case m.id != id: // it has been ended meanwhile, by somebody who did not know the id
		m.left = append(m.left, group.Identity{Group: c.c.Group, MemberID: id})
	}
	return nil
}

// onJoined goes on when the next generation has begun: the leader makes the assignment, and everybody waits for its
// own.
func (c *consumer) onJoined(context.Context) error {
	c.mu.Lock()
	m := &c.mu.member
	j, _ := c.answers.get()
	if j == nil || m.phase != phaseJoining { // ended meanwhile
		c.mu.Unlock()
		return nil
	}
	if j.Err != nil {
		defer c.unlock()
		return c.refused(j.Err)
	}
	m.id, m.begun, m.since = j.MemberID, j.Generation, j.Since
	m.leads = j.Leader == j.MemberID
	if !m.leads || j.SkipAssignment {
		m.phase, m.counts = phaseSyncing, nil // the Join has asked for it
		if m.leads {                          // come back: partitions may have been added while it was away
			m.counts = countsIn(j.Members)
			m.again = m.again || c.countsDiffer()
		}
		c.mu.Unlock()
		return nil
	}
	attempt := c.request(phaseSyncing)
	r := group.SyncRequest{Identity: c.identity()}
	r.Generation = m.begun
	c.mu.Unlock()
	var err error
	var counts map[string]int32
	if r.Assignments, counts, err = c.makeAssignment(j); err != nil {
		c.mu.Lock()
		defer c.unlock()
		if m.attempt == attempt {
			c.quit() // others get it
		}
		return err
	}
	c.mu.Lock()
	if m.attempt == attempt {
		m.counts = counts
	}
	c.mu.Unlock()
	c.e.b.SyncGroup(r, func(s group.Synced) {
		c.answered(attempt, func(a *answers) { a.synced = &s })
	})
	return nil
}

// onSynced takes over the assignment.
func (c *consumer) onSynced(ctx context.Context) error {
	c.mu.Lock()
	m := &c.mu.member
	_, s := c.answers.get()
	if s == nil || m.phase != phaseSyncing { // ended meanwhile
		c.mu.Unlock()
		return nil
	}
	attempt, generation := m.attempt, m.begun
	tps, err := group.ParseAssignment(s.Assignment)
	if err = errors.Join(s.Err, err); err != nil {
		defer c.unlock()
		return c.refused(err)
	}
	want := map[TopicPartition]*broker.Partition{}
	for _, tp := range tps {
		if p, err := c.e.b.Partition(tp); err == nil { // else it has been deleted since
			want[tp] = p
		}
	}
	var added, revoked []TopicPartition
	for tp, p := range want {
		if t := c.mu.byTP[tp]; t == nil || t.p != p {
			added = append(added, tp)
		}
	}
	for tp, t := range c.mu.byTP {
		if want[tp] != t.p {
			revoked = append(revoked, tp)
		}
	}
	slices.SortFunc(added, TopicPartition.Compare)
	slices.SortFunc(revoked, TopicPartition.Compare)
	c.mu.Unlock()
	if ended, err := c.giveUp(ctx, revoked, attempt); ended || err != nil {
		return err
	}
	if err := c.lockToPoll(); err != nil {
		return err
	}
	if m.attempt != attempt {
		c.mu.Unlock()
		return nil
	}
	old := c.mu.byTP
	var ps []*broker.Partition
	for _, p := range want {
		ps = append(ps, p)
	}
	c.assign(ps)
	for tp, t := range c.mu.byTP {
		since, wanted := m.since[tp.Topic]
		t.fresh = t.fresh || old[tp] != t && wanted && t.p.CreatedAtChange() > since
	}
	m.phase, m.generation, m.had, m.wait = phaseIn, generation, nil, 0
	// What has been given up is somebody else's in the generation after this one.
	m.again = m.again || c.cooperative && len(revoked) > 0
	c.mu.Unlock()
	c.tell(RebalanceListener.Assigned, added)
	return nil
}

// How long a member waits before it asks again for what the group could not write down; twice as long each time
// (retry.backoff.ms, retry.backoff.max.ms).
const (
	leastWait = 100 * time.Millisecond
	mostWait  = time.Second
)

// refused is what the consumer does when the group answers with an error; c.mu is held. A nil result goes on at once.
func (c *consumer) refused(err error) error {
	m := &c.mu.member
	switch {
	case errors.Is(err, kafka.ErrFenced):
		c.lose()
		m.fatal = err
		return nil
	case errors.Is(err, kafka.ErrRebalance):
		m.phase, m.again = phaseIn, true
		return nil
	case errors.Is(err, kafka.ErrUnknownMember):
		if c.c.InstanceID == "" { // it was waited for in vain; others may have been taken out by somebody
			m.evicted = c.tooLate(max(time.Since(c.mu.watched.last), c.c.MaxPollInterval))
		}
		c.lose()
		return nil
	case errors.Is(err, kafka.ErrIllegalGeneration):
		c.quit()
		return nil
	}
	if passing(err) { // tried again later: at once, all members would do so together, for as long as the store is down
		m.wait = min(max(2*m.wait, leastWait), mostWait)
		m.until = time.Now().Add(m.wait)
		c.e.b.Wheel().Schedule(&c.retry, m.wait)
	}
	m.phase, m.again = phaseIn, true
	if m.id == "" {
		m.phase = phaseOut
	}
	return err
}

// askGroup finds out why the group has summoned the consumer.
func (c *consumer) askGroup(context.Context) error {
	c.mu.Lock()
	id := c.identity()
	id.Generation = c.mu.member.begun
	c.mu.Unlock()
	err := c.e.b.Heartbeat(id)
	if err == nil || errors.Is(err, kafka.ErrClosed) {
		return err
	}
	c.mu.Lock()
	defer c.unlock()
	if c.mu.member.id != id.MemberID {
		return nil
	}
	return c.refused(err)
}

// lookAtTopics finds out what it means for the assignment that topics have changed.
func (c *consumer) lookAtTopics(context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := &c.mu.member
	m.changes = c.e.b.Changes()
	if !slices.Equal(c.matching(), m.topics) {
		m.again = true
	}
	m.again = m.again || m.leads && c.countsDiffer()
	// A topic that was deleted takes its partitions with it; one of the same name that is there by now is another one,
	// which the group gives to somebody anew.
	var gone []TopicPartition
	for _, t := range c.mu.tracks {
		if p, err := c.e.b.Partition(t.tp); err != nil || p != t.p {
			gone = append(gone, t.tp)
		}
	}
	if len(gone) > 0 {
		m.lost = append(m.lost, gone...)
		m.again = true
		c.assign(c.without(gone))
	}
	return nil
}

// assigned lists the assigned partitions; c.mu is held.
func (c *consumer) assigned() (tps []TopicPartition) {
	for _, t := range c.mu.tracks {
		tps = append(tps, t.tp)
	}
	return tps
}
