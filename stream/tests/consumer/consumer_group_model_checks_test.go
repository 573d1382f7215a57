package consumer_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// A stepView is the group at a moment when all goroutines are blocked. Its methods run with mu held.
type stepView struct {
	*stepModel
	info   stream.GroupInfo
	owners map[stream.TopicPartition]string
	shares map[string][]stream.TopicPartition // has all members, by id
}

// check waits until all goroutines are blocked, and compares the group with the model.
func (g *stepModel) check() {
	v := stepView{g, g.describe(), map[stream.TopicPartition]string{}, map[string][]stream.TopicPartition{}}
	g.mu.Lock()
	defer g.mu.Unlock()
	v.checkGenerations()
	state := fmt.Sprintf("== %s %s %d", v.info.State, v.info.Assignor, v.info.Generation)
	for _, mi := range v.info.Members {
		v.shares[mi.MemberID] = mi.Assignment
		state += fmt.Sprint("; ", g.nameOf(mi.MemberID), mi.Assignment)
		if m := g.byID[mi.MemberID]; m != nil {
			state += string(m.at)
		}
		for _, p := range mi.Assignment {
			if v.owners[p] != "" {
				g.fail("%v has two owners: %s", p, state)
			}
			v.owners[p] = mi.MemberID
		}
	}
	if !strings.HasSuffix(g.trace[len(g.trace)-1], state) {
		g.tell("%s", state)
	}
	for _, p := range g.partitions() {
		v.checkHandover(p, g.parts[p])
	}
	v.checkMembers()
	v.updateSizes()
	if !slices.ContainsFunc(g.members, func(m *stepMember) bool {
		return m.at == inAssignor && time.Since(m.since) < modelLimit*5/4
	}) {
		v.checkProgress()
	}
}

func (g *stepModel) nameOf(id string) string {
	if m := g.byID[id]; m != nil {
		return m.name
	}
	return id
}

// pending reports whether an open transaction has an offset of the partition.
func (g *stepModel) pending(part *stepPart) bool {
	return slices.ContainsFunc(g.members, func(m *stepMember) bool { return m.at == inTransaction && m.worksOn(part) })
}

func (v stepView) polls(id string) bool {
	m := v.byID[id]
	return m != nil && m.at == inPoll && m.Group().MemberID == id
}

// checkGenerations checks that a new member's generation is new too, even after a restart.
func (v stepView) checkGenerations() {
	before := v.generation
	for _, m := range v.members {
		id := m.Group()
		if id.MemberID != "" {
			v.byID[id.MemberID] = m
		}
		if id.Generation <= 0 || slices.Contains(v.identities, id) {
			continue
		}
		known := slices.ContainsFunc(v.identities, func(o stream.GroupMetadata) bool { return o.MemberID == id.MemberID })
		if !known && id.InstanceID == "" && id.Generation <= before && m.at == inPoll && len(m.Assignment()) > 0 {
			v.fail("%s joins in generation %d after %d", m.name, id.Generation, before)
		}
		v.identities, v.generation = append(v.identities, id), max(v.generation, id.Generation)
	}
	if len(v.info.Members) > 0 && v.info.Generation < v.generation {
		v.fail("the group is in generation %d after %d", v.info.Generation, v.generation)
	}
}

// checkHandover checks what has happened to a partition since the last check.
func (v stepView) checkHandover(p stream.TopicPartition, part *stepPart) {
	if m := v.byID[v.owners[p]]; m != nil && part.owner == "" && m.cannotKnow(p.Topic, part) {
		delete(v.owners, p) // it has the partition of a deleted topic
	}
	at, owner := v.info.Offsets[p].Offset, v.owners[p]
	if at > part.processed || at < part.committed {
		v.fail("%v: %d is committed after %d, and %d are processed", p, at, part.committed, part.processed)
	}
	if m := v.byID[part.owner]; m != nil && owner != part.owner && m.safe() && m.at != inPoll && !m.moved &&
		!m.releases(part) && m.at != inAssignor && part.number <= m.seen {
		v.fail("%v is taken from %s %s", p, m.name, m.at)
	}
	for _, m := range v.members {
		switch {
		case !m.safe():
			clear(m.finished)
		case v.byID[owner] == m:
		case m.worksOn(part) || m.heard[p] == part:
			v.fail("%v is taken from %s, which has not let go", p, m.name)
		case m.commits == "auto" && at < m.finished[part]:
			v.fail("%s gives up %v at %d, and %d is committed", m.name, p, m.finished[part], at)
		}
	}
	_, stays := v.shares[part.owner]
	if owner != "" {
		part.orphaned = time.Time{}
	} else if m := v.byID[part.owner]; m != nil && !stays && m.config.InstanceID == "" {
		part.orphaned = time.Now()
	}
	for id := range v.shares {
		if m := v.byID[id]; m == nil || m.moved && m.at != inPoll {
			part.orphaned = time.Time{} // it may have had an owner since the last check, and be on its way to m
		}
	}
	if slices.ContainsFunc(v.members, func(m *stepMember) bool { return m.fenced && m.moved }) {
		part.orphaned = time.Time{} // that owner may also have been an instance which another has replaced
	}
	if v.hasRebalancedTwice() {
		part.orphaned = time.Time{} // one result of the assignor may have given it an owner, and the next taken it away
	}
	part.committed, part.owner = at, owner
}

// hasRebalancedTwice reports whether several members have started rebalances since the last check.
func (v stepView) hasRebalancedTwice() bool {
	moved := 0
	for id := range v.shares {
		if v.polls(id) && v.byID[id].moved {
			moved++
		}
	}
	return moved > 1 && v.info.Generation > v.sizes.generation+1
}

// cannotKnow reports whether a partition was created while the member was not polling, or while it did not subscribe to the topic.
func (m *stepMember) cannotKnow(topic string, part *stepPart) bool {
	hangs := m.at != inPoll && !m.moved
	return hangs && part.number > m.seen || !slices.Contains(m.topics, topic) && part.number > m.subscribed
}

// topicSizes holds the numbers of partitions that the group's target may be for. A change of a topic wakes only its subscribers, so the
// group need not know of it while none of them polls. That matters to round robin, where the size of one topic shifts the next.
type topicSizes struct {
	generation int32
	possible   []map[string]int32 // the last is the present
}

func (v stepView) updateSizes() {
	if v.info.Generation != v.sizes.generation {
		v.sizes = topicSizes{generation: v.info.Generation}
	}
	v.sizes.possible = slices.DeleteFunc(v.sizes.possible, func(sizes map[string]int32) bool {
		for id := range v.shares {
			if v.polls(id) && slices.ContainsFunc(v.byID[id].topics, func(t string) bool { return sizes[t] != v.topics[t] }) {
				return true
			}
		}
		return maps.Equal(sizes, v.topics)
	})
	v.sizes.possible = append(v.sizes.possible, maps.Clone(v.topics))
}

// checkMembers checks that members stay and go as their timeouts say, and that those that poll know their share.
func (v stepView) checkMembers() {
	for id := range v.shares {
		m, limit := v.byID[id], time.Duration(0)
		if m == nil || m.at == inPoll {
			continue
		}
		if m.at != afterClose {
			limit = modelLimit * 5 / 4
		}
		if m.config.InstanceID != "" {
			limit += stepSession + stepPatience
		}
		if time.Since(m.since) >= limit {
			v.fail("%s is still a member after %v %s", m.name, time.Since(m.since), m.at)
		}
	}
	for _, m := range v.byID {
		m.moved = false
	}
	for _, m := range v.members {
		if m.at != inPoll {
			continue
		}
		m.fenced = m.fenced && slices.ContainsFunc(v.members, func(o *stepMember) bool {
			return o != m && o.config.InstanceID == m.config.InstanceID
		})
		m.announced, m.evicted, m.busySince, m.seen = true, false, time.Time{}, v.created
	}
}

// checkProgress checks that nothing waits without a reason.
func (v stepView) checkProgress() {
	for _, m := range v.members {
		if m.at != inPoll {
			continue
		}
		share, ok := v.shares[m.Group().MemberID]
		if !ok || !slices.Equal(m.Assignment(), share) {
			v.fail("%s polls and has %v; the group says member %v, %v", m.name, m.Assignment(), ok, share)
		}
		heard := slices.SortedFunc(maps.Keys(m.heard), stream.TopicPartition.Compare)
		if m.config.Listener != nil && !slices.Equal(heard, share) {
			v.fail("%s has %v, and has heard of %v", m.name, share, heard)
		}
		for _, p := range share {
			if part := v.parts[p]; part == nil || !slices.Contains(m.topics, p.Topic) {
				v.fail("%s keeps %v", m.name, p)
			} else if part.processed < part.written && !v.pending(part) {
				v.fail("%s polls, and does not read %v at %d", m.name, p, part.processed)
			}
		}
	}
	var members []stream.GroupMember
	allPoll := true
	for _, mi := range v.info.Members {
		m := v.byID[mi.MemberID]
		if m == nil || !m.announced {
			return // the model cannot tell which subscription counts
		}
		members = append(members, stream.GroupMember{ID: mi.MemberID, InstanceID: mi.InstanceID, Topics: m.topics})
		allPoll = allPoll && v.polls(mi.MemberID)
	}
	if !slices.ContainsFunc(members, func(m stream.GroupMember) bool { return v.polls(m.ID) }) {
		return
	}
	if allPoll && v.info.State != "Stable" {
		v.fail("all members poll, and the group is %s", v.info.State)
	}
	slices.SortFunc(members, func(a, b stream.GroupMember) int { // Kafka's order: static members first
		return strings.Compare(stepKey(a.InstanceID, "~"+a.ID), stepKey(b.InstanceID, "~"+b.ID))
	})
	for _, a := range []stream.Assignor{
		stream.RangeAssignor(), stream.RoundRobinAssignor(), stepAssignor{nil, true}, stepAssignor{nil, false},
	} {
		if a.Name() == v.info.Assignor {
			v.checkTarget(a, members)
			return
		}
	}
	v.checkSticky(allPoll)
}

// held reports whether a partition's owner cannot give it up now.
func (v stepView) held(p stream.TopicPartition) bool {
	id := v.owners[p]
	m := v.byID[id]
	if id == "" || v.polls(id) || m.at == afterClose {
		return false
	}
	return !(m.safe() && m.releases(v.parts[p]) && time.Since(m.since) >= stepPatience)
}

// checkTarget serves the assignors whose result the model can compute.
func (v stepView) checkTarget(a stream.Assignor, members []stream.GroupMember) {
	var finding string
	for _, sizes := range v.sizes.possible {
		if finding = v.misplaced(a.Assign(members, sizes)); finding == "" {
			return
		}
	}
	v.fail("%s", finding)
}

// misplaced describes a partition that should be with the member whose target has it, or returns "".
func (v stepView) misplaced(target map[string][]stream.TopicPartition) string {
	for id, tps := range target {
		for _, p := range tps {
			if v.polls(id) && v.owners[p] != id && !v.held(p) {
				return fmt.Sprintf("%v is due to %s, which polls, and is with %q", p, v.nameOf(id), v.nameOf(v.owners[p]))
			}
		}
	}
	return ""
}

// checkSticky serves the assignors that have a choice.
func (v stepView) checkSticky(allPoll bool) {
	held, missing := 0, 0
	for p, part := range v.parts {
		var polling, busy, recent bool // of its subscribers
		for id, share := range v.shares {
			switch m := v.byID[id]; {
			case !slices.Contains(m.topics, p.Topic):
			case !v.polls(id):
				busy, recent = true, recent || time.Since(m.since) < stepPatience
			case allPoll && len(v.shares[part.owner]) > len(share)+1:
				v.fail("not balanced: %v could go to %s", p, m.name)
			default:
				polling = true
			}
		}
		orphan := !part.orphaned.IsZero() && time.Since(part.orphaned) >= stepPatience
		if part.owner == "" && polling && (!busy || orphan && !recent) {
			v.fail("%v is free, and a subscriber polls; orphan %v", p, orphan)
		}
		if v.held(p) {
			held++
		}
	}
	for id, share := range v.shares {
		if v.polls(id) {
			missing += max(0, len(v.parts)/len(v.shares)-len(share))
		}
	}
	if v.alike && missing > held {
		v.fail("polling members lack %d partitions, and busy ones hold %d", missing, held)
	}
}
