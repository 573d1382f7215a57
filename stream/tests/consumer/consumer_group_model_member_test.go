package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A stepPlace is where a member's goroutine is blocked.
type stepPlace string

const (
	inPoll        stepPlace = ""
	betweenPolls  stepPlace = "between polls"
	inBody        stepPlace = "in a body" // or at work on the records of Poll
	inTransaction stepPlace = "in a transaction"
	inAssigned    stepPlace = "in Assigned"
	inRevoked     stepPlace = "in Revoked"
	inLost        stepPlace = "in Lost"
	inAssignor    stepPlace = "in the assignor"
	afterClose    stepPlace = "closed"
)

// A stepMember is a consumer of a stepModel, with its goroutine. It reads until it reaches its trap, and hangs there
// until the model resumes it.
type stepMember struct {
	stream.Consumer
	g       *stepModel
	name    string
	rnd     *rand.Rand
	config  stream.ConsumerConfig
	reads   string // Poll, Records or Batches
	commits string // auto, manual or txn
	regexp  bool
	eager   bool
	places  []stepPlace // that it can reach
	txns    stream.Producer

	goroutine  string
	at, trap   stepPlace
	since      time.Time // when it got to at
	busySince  time.Time // when it first hung since it last waited in a poll
	seen       int       // stepModel.created when it last waited in a poll
	subscribed int       // stepModel.created when it last subscribed
	wake       chan struct{}
	interrupt  func() // ends the poll or loop
	topics     []string
	nextTopics []string
	announced  bool // the group knows topics

	stopping, crashed, fenced bool
	evicted                   bool // it may have been removed since it last waited in a poll
	moved                     bool // it has run since the last check

	hand     []stream.Record                     // records in work
	asked    bool                                // Assignment was called during this body
	finished map[*stepPart]int64                 // what it has to commit before it gives a partition up
	heard    map[stream.TopicPartition]*stepPart // the assignment according to the listener
}

// start starts a member with random settings. The caller holds g.mu.
func (g *stepModel) start(topics []string) {
	g.created++
	r := rand.New(rand.NewPCG(g.rnd.Uint64(), 4))
	m := &stepMember{
		g: g, name: fmt.Sprint("m", g.created), rnd: r, nextTopics: topics, regexp: r.IntN(5) == 0, interrupt: func() {},
		reads:   []string{"Poll", "Records", "Batches"}[r.IntN(3)],
		commits: []string{"auto", "auto", "auto", "manual", "txn"}[r.IntN(5)],
		places:  []stepPlace{inBody}, finished: map[*stepPart]int64{}, heard: map[stream.TopicPartition]*stepPart{},
	}
	c := stream.ConsumerConfig{
		Group: "g", Reset: stream.ResetEarliest, MaxWait: time.Hour, MaxPollInterval: modelLimit,
		SessionTimeout: stepSession, ManualCommit: m.commits != "auto",
		Assignors: slices.Clone(g.assignors[:1+r.IntN(len(g.assignors))]),
	}
	slices.Reverse(c.Assignors)
	for _, a := range c.Assignors {
		m.eager = m.eager || !a.Cooperative()
		if _, own := a.(stepAssignor); own {
			m.places = append(m.places, inAssignor)
		}
	}
	if m.commits == "txn" {
		m.places = append(m.places, inTransaction)
	}
	if r.IntN(3) == 0 {
		c.Listener = m
		m.places = append(m.places, inAssigned, inRevoked, inRevoked, inLost)
	}
	if r.IntN(10) == 0 {
		c.Interceptors = []stream.ConsumerInterceptor{m}
	}
	id := fmt.Sprint("static", r.IntN(3))
	if r.IntN(5) < 2 {
		c.InstanceID = id
		for _, o := range g.members {
			if o.config.InstanceID == id {
				o.fenced, m.fenced = true, true // the other may yet join after this one
			}
		}
	}
	if r.IntN(3) == 0 {
		m.trap = append(m.places, betweenPolls)[r.IntN(len(m.places)+1)]
	}
	m.config, m.moved, m.seen = c, true, g.created
	g.members = append(g.members, m)
	g.tell("%s starts: %s, %s commits, listener %v, eager %v, interceptors %d, instance %q",
		m.name, m.reads, m.commits, c.Listener != nil, m.eager, len(c.Interceptors), c.InstanceID)
	g.wg.Go(m.run)
}

// resume ends a hang. The caller holds g.mu, as for all methods down to releases.
func (m *stepMember) resume() {
	if m.wake != nil {
		m.g.tell("%s goes on", m.name)
		m.evicted = m.evicted || m.overdue()
		close(m.wake)
		m.wake, m.at, m.moved = nil, inPoll, true
	}
}

func (m *stepMember) stop() {
	m.stopping = true
	m.interrupt()
	m.resume()
}

func (m *stepMember) overdue() bool {
	return !m.busySince.IsZero() && time.Since(m.busySince) >= modelLimit
}

// safe reports whether the member has no reason to lose its membership.
func (m *stepMember) safe() bool {
	return !m.stopping && !m.crashed && !m.fenced && !m.evicted && !m.overdue()
}

func (m *stepMember) worksOn(part *stepPart) bool {
	return slices.ContainsFunc(m.hand, func(r stream.Record) bool { return m.g.partOf(r) == part })
}

// releases reports whether the member gives up a moving partition in the background.
func (m *stepMember) releases(part *stepPart) bool {
	return m.at == inBody && m.reads != "Poll" && m.commits == "auto" && m.config.Listener == nil &&
		m.config.Interceptors == nil && !m.asked && !m.worksOn(part)
}

// pass hangs if the trap is set at this place.
func (m *stepMember) pass(at stepPlace) {
	var wake chan struct{}
	m.g.locked(func() {
		m.moved = true
		if m.trap == at {
			m.g.tell("%s hangs %s", m.name, at)
			wake = make(chan struct{})
			m.at, m.trap, m.since, m.wake = at, inPoll, time.Now(), wake
			if m.busySince.IsZero() {
				m.busySince = m.since
			}
		}
	})
	if wake != nil {
		<-wake
	}
}

func (m *stepMember) run() {
	g := m.g
	defer g.locked(func() {
		m.at, m.since = afterClose, time.Now()
		g.members = slices.DeleteFunc(g.members, func(o *stepMember) bool { return o == m })
	})
	ctx, kill := context.WithCancel(context.Background())
	defer kill()
	c, err := g.eng.NewConsumer(ctx, m.config)
	if err == nil && m.commits == "txn" {
		m.txns, err = g.eng.NewProducer(ctx, stream.ProducerConfig{
			TransactionalID: m.name, TransactionTimeout: 10 * time.Minute,
		})
	}
	if !m.allow("start", err) {
		return
	}
	g.locked(func() { m.Consumer, m.goroutine = c, stepGoroutine() })
	for m.round() {
	}
	if m.rnd.IntN(3) == 0 {
		kill() // Close commits nothing
	}
	g.locked(func() { g.tell("%s closes, killed %v", m.name, ctx.Err() != nil) })
	m.allow("Close", m.Close(ctx))
}

// round carries out the model's orders, and reads until it is interrupted. It reports whether the member continues.
func (m *stepMember) round() bool {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var topics []string
	var stop bool
	m.g.locked(func() {
		m.interrupt, stop = cancel, m.stopping
		if topics, m.nextTopics = m.nextTopics, nil; topics != nil && !stop {
			m.g.tell("%s subscribes to %v, regexp %v", m.name, topics, m.regexp)
			m.topics, m.announced = topics, false
			m.subscribed = m.g.created
			if m.reads == "Poll" { // only the next Poll would finish the records of the last one
				clear(m.finished)
			}
		}
	})
	switch {
	case stop:
		return false
	case topics != nil && m.regexp:
		m.allow("Subscribe", m.SubscribeRegexp(regexp.MustCompile(strings.Join(topics, "|"))))
	case topics != nil:
		m.allow("Subscribe", m.Subscribe(topics...))
	}
	m.pass(betweenPolls)
	switch m.reads {
	case "Poll":
		m.work(m.Poll(ctx, 1+m.rnd.IntN(4)))
	case "Records":
		for r, err := range m.Records(ctx) {
			m.work([]stream.Record{r}, err)
		}
	case "Batches":
		for rs, err := range m.Batches(ctx, 1+m.rnd.IntN(4), 0) {
			m.work(rs, err)
		}
	}
	return true
}

// allow fails the test on an error for which the member has given no reason. It reports whether err is nil.
func (m *stepMember) allow(call string, err error, also ...error) bool {
	if err == nil || errors.Is(err, context.Canceled) {
		return err == nil
	}
	m.g.locked(func() {
		m.g.tell("%s: %s: %v", m.name, call, err)
		if m.evicted || m.fenced {
			also = append(also, stream.ErrTimeout, stream.ErrUnknownMember, stream.ErrIllegalGeneration,
				stream.ErrRebalance, stream.ErrNotAssigned)
		}
		if m.crashed || m.fenced && errors.Is(err, stream.ErrFenced) {
			m.stopping = true
		} else if !slices.ContainsFunc(also, func(want error) bool { return errors.Is(err, want) }) {
			m.g.fail("%s: %s: %v", m.name, call, err)
			m.stopping = true
			m.interrupt()
		}
	})
	return false
}

// partOf returns nil for a record of a deleted topic. The caller holds g.mu.
func (g *stepModel) partOf(r stream.Record) *stepPart {
	if part := g.parts[rig.TP(r.Topic, r.Partition)]; part != nil && fmt.Sprint(part.number) == string(r.Value) {
		return part
	}
	return nil
}

// work processes and commits the result of a poll.
func (m *stepMember) work(rs []stream.Record, err error) {
	if !m.allow(m.reads, err, stream.ErrUnknownTopic) || len(rs) == 0 {
		return
	}
	g, ctx, id, asked := m.g, context.Background(), m.Group(), m.rnd.IntN(5) == 0
	if asked {
		m.Assignment()
	}
	g.locked(func() {
		m.hand, m.asked = rs, asked
		m.checkDelivery(id)
	})
	defer g.locked(func() { m.hand = nil })
	m.pass(inBody)
	o := stream.Offsets{}
	var deleted []error
	g.locked(func() {
		for _, r := range rs {
			if part := g.partOf(r); part == nil {
				deleted = []error{stream.ErrUnknownTopic, stream.ErrNotAssigned}
			} else {
				part.processed, m.finished[part] = max(part.processed, r.Offset+1), r.Offset+1
				at := o[rig.TP(r.Topic, r.Partition)]
				at.Offset = r.Offset + 1
				o[rig.TP(r.Topic, r.Partition)] = at
			}
		}
	})
	switch {
	case m.commits == "txn":
		txn, err := m.txns.Begin(ctx)
		if !m.allow("Begin", err) {
			return
		}
		if m.allow("SendOffsets", txn.SendOffsets(ctx, id, o)) {
			m.pass(inTransaction)
			if m.allow("Commit of a transaction", txn.Commit(ctx), stream.ErrUnknownTopic) {
				return
			}
		}
		m.allow("Abort", txn.Abort(ctx))
	case m.commits == "manual" && m.rnd.IntN(2) == 0:
		m.allow("CommitRecords", m.CommitRecords(ctx, rs...), deleted...)
	case m.rnd.IntN(8) == 0:
		m.allow("Commit", m.Commit(ctx), stream.ErrUnknownTopic)
	}
}

// checkDelivery checks the records in m.hand. The caller holds g.mu.
func (m *stepMember) checkDelivery(id stream.GroupMetadata) {
	g, next := m.g, map[*stepPart]int64{}
	for _, r := range m.hand {
		p, part := rig.TP(r.Topic, r.Partition), g.partOf(r)
		g.tell("%s reads %v at %d in generation %d, calls Assignment %v", m.name, p, r.Offset, id.Generation, m.asked)
		if part == nil || m.crashed {
			continue
		}
		if r.Offset > max(part.processed, next[part]) || r.Offset < part.committed {
			g.fail("%s reads %v at %d; %d are processed, %d committed", m.name, p, r.Offset, part.processed, part.committed)
		}
		next[part] = r.Offset + 1
		if _, ok := m.heard[p]; !ok && m.config.Listener != nil {
			g.fail("%s reads %v without Assigned", m.name, p)
		}
		for _, o := range g.members {
			if o != m && m.safe() && o.safe() && o.worksOn(part) {
				g.fail("%s reads %v while %s works on it", m.name, p, o.name)
			}
		}
		if id.Generation >= 0 {
			me := stepKey(id.InstanceID, id.MemberID)
			if other := part.readers[id.Generation]; other != "" && other != me {
				g.fail("%s and %s both read %v in generation %d", m.name, g.nameOf(other), p, id.Generation)
			}
			part.readers[id.Generation] = me
		}
	}
}

func (m *stepMember) OnConsume([]stream.Record) {}
func (m *stepMember) OnCommit(stream.Offsets)   {}

func (m *stepMember) Assigned(tps []stream.TopicPartition) {
	g := m.g
	g.locked(func() {
		g.tell("%s hears Assigned %v", m.name, tps)
		if m.eager && len(m.heard) > 0 {
			g.fail("%s is eager and hears Assigned before all is revoked", m.name)
		}
		for _, p := range tps {
			for _, o := range g.members {
				if part, ok := o.heard[p]; ok && (o == m || part == g.parts[p] && o.safe() && m.safe()) {
					g.fail("%s hears Assigned of %v, which %s has", m.name, p, o.name)
				}
			}
			m.heard[p] = g.parts[p]
		}
	})
	m.pass(inAssigned)
}

func (m *stepMember) Revoked(tps []stream.TopicPartition) {
	m.g.locked(func() { m.g.tell("%s hears Revoked %v", m.name, tps) })
	m.pass(inRevoked)
	if m.commits == "manual" {
		m.allow("Commit in Revoked", m.Commit(context.Background()), stream.ErrUnknownTopic)
	}
	m.forget(tps)
}

func (m *stepMember) Lost(tps []stream.TopicPartition) {
	m.g.locked(func() {
		m.g.tell("%s hears Lost %v", m.name, tps)
		for _, p := range tps {
			if m.safe() && m.heard[p] != nil && m.heard[p] == m.g.parts[p] {
				m.g.fail("%s loses %v without a reason", m.name, p)
			}
		}
	})
	m.forget(tps)
	m.pass(inLost)
}

func (m *stepMember) forget(tps []stream.TopicPartition) {
	m.g.locked(func() {
		for _, p := range tps {
			if _, ok := m.heard[p]; !ok && m.safe() { // Lost may be called after a Revoked that took too long
				m.g.fail("%s gives up %v without Assigned", m.name, p)
			}
			delete(m.heard, p)
		}
	})
}

// A stepAssignor is an application's assignor. It moves most partitions at every change, and the member that calls it
// can hang in it.
type stepAssignor struct {
	g           *stepModel // nil: it never hangs
	cooperative bool
}

func (a stepAssignor) Name() string      { return fmt.Sprint("own-", a.cooperative) }
func (a stepAssignor) Cooperative() bool { return a.cooperative }

func (a stepAssignor) Assign(ms []stream.GroupMember, counts map[string]int32) map[string][]stream.TopicPartition {
	if a.g != nil {
		var caller *stepMember
		a.g.locked(func() {
			for _, m := range a.g.members {
				if m.trap == inAssignor && m.goroutine == stepGoroutine() {
					caller = m
				}
			}
		})
		if caller != nil {
			caller.pass(inAssignor)
		}
	}
	ms = slices.SortedFunc(slices.Values(ms), func(a, b stream.GroupMember) int {
		return strings.Compare(stepKey(a.InstanceID, a.ID), stepKey(b.InstanceID, b.ID))
	})
	out := map[string][]stream.TopicPartition{}
	for topic, n := range counts {
		ms := slices.DeleteFunc(slices.Clone(ms), func(m stream.GroupMember) bool {
			return !slices.Contains(m.Topics, topic)
		})
		for i := int32(0); i < n && len(ms) > 0; i++ {
			id := ms[crc32.ChecksumIEEE(fmt.Append(nil, topic, i, n))%uint32(len(ms))].ID
			out[id] = append(out[id], rig.TP(topic, i))
		}
	}
	return out
}

// stepKey identifies a member. A static member stays the same when it returns.
func stepKey(instanceID, memberID string) string {
	if instanceID != "" {
		return instanceID
	}
	return memberID
}

// stepGoroutine returns the number of the calling goroutine.
func stepGoroutine() string {
	b := make([]byte, 32)
	return strings.Fields(string(b[:runtime.Stack(b, false)]))[1]
}
