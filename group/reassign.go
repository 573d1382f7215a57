package group

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// busyAfter is how long a local member may be out of its poll before partitions stop waiting for it.
const busyAfter = 100 * time.Millisecond

// reassigning keeps partitions from waiting for a new owner that is busy. Such a partition is temporarily reassigned: it
// moves to the target of another member, and back at the busy member's next heartbeat.
//
// Kafka has no such thing, because it cannot see that a member is busy. Runnel needs it for the promise of package stream
// that a busy member delays only its own partitions. Otherwise the partitions of a member that leaves would lie unread
// until their new owner polls again, which can take MaxPollInterval.
//
// Only a new result of the assignor leads to reassignments. A partition that is on its way between two members is not
// reassigned, or two members that poll in turn would pass it back and forth for ever.
type reassigning struct {
	reassigned map[kafka.TopicPartition]reassignment // these are not in the target that the assignor chose
	// orphans have had no owner since the assignor ran. The value is the member whose target has the partition.
	orphans     map[kafka.TopicPartition]*member
	orphanTimer deadline // runs while an orphan waits for a member that may turn out to be busy
	mayBeBusy   bool     // false: no member is local or away
}

// reassignment is the move of a partition from one member's target to another's.
type reassignment struct{ from, to *member }

// isBusy reports whether a partition would have to wait for m: it is a static member that is away, or a local one that
// has been in the application's code for busyAfter.
func (m *member) isBusy() bool { return m.away || (isLocal(m) && m.local.Busy() >= busyAfter) }

// planReassignments adjusts a new target. Only balancing assignors allow it: with the others it matters which member
// gets which partition.
func (g *group) planReassignments(assignor Assignor) {
	g.reassigned = map[kafka.TopicPartition]reassignment{}
	g.orphans = map[kafka.TopicPartition]*member{}
	g.mayBeBusy = g.anyMember(func(m *member) bool { return m.away || isLocal(m) })
	if !onlyBalances(assignor) {
		return
	}

	planned := moves{}
	for _, m := range g.members {
		for _, tp := range m.target {
			if m.owned[tp] != nil {
				continue
			}
			if len(g.owners[tp]) == 0 {
				g.orphans[tp] = m
				continue
			}
			// The present owner keeps a partition that a busy member could not take now.
			owner := g.owners[tp][0]
			canKeep := isUsable(owner.owned[tp]) && owner.subscribes(tp.Topic) && !owner.away
			if canKeep && m.isBusy() {
				g.reassign(planned, tp, m, owner)
			}
		}
	}
	planned.apply()
	g.moveOrphans()
}

// moveOrphans gives the orphans of busy members to the least loaded subscribers that are not busy.
func (g *group) moveOrphans() (moved bool) {
	if !g.mayBeBusy {
		return false
	}

	var waiting []kafka.TopicPartition
	for tp, m := range g.orphans {
		if m.isBusy() {
			waiting = append(waiting, tp)
		} else {
			g.recheckWhenBusy(m)
		}
	}
	if len(waiting) == 0 {
		return false
	}

	// Sorted, so that the takers are listed once for each topic.
	slices.SortFunc(waiting, kafka.TopicPartition.Compare)
	ready := slices.DeleteFunc(slices.Clone(g.members), (*member).isBusy)
	planned := moves{}
	var takers []*member        // the ready subscribers of the current topic
	var loads []int             // by taker: the size of its target, with what it has gained
	gained := map[*member]int{} // partitions given to it in this call
	for i, tp := range waiting {
		if i == 0 || tp.Topic != waiting[i-1].Topic {
			takers, loads = takers[:0], loads[:0]
			for _, m := range ready {
				if m.subscribes(tp.Topic) {
					takers = append(takers, m)
					loads = append(loads, len(m.target)+gained[m])
				}
			}
		}
		if len(takers) > 0 {
			lightest := slices.Index(loads, slices.Min(loads))
			g.reassign(planned, tp, g.orphans[tp], takers[lightest])
			g.recheckWhenBusy(takers[lightest])
			loads[lightest]++
			gained[takers[lightest]]++
		}
	}
	return planned.apply()
}

// recheckWhenBusy sets the timer to look at the orphans again by the time that m can turn out to be busy.
func (g *group) recheckWhenBusy(m *member) {
	if !isLocal(m) {
		return
	}
	left := busyAfter - m.local.Busy()
	if !g.orphanTimer.isSet() || left < g.orphanTimer.left() {
		g.orphanTimer.set(left)
	}
}

// reassign plans a move and records it. A move back to the member that the assignor chose ends the reassignment.
func (g *group) reassign(planned moves, tp kafka.TopicPartition, from, to *member) {
	planned[tp] = reassignment{from, to}
	if g.orphans[tp] != nil {
		g.orphans[tp] = to
	}

	if earlier, ok := g.reassigned[tp]; ok {
		from = earlier.from // it is still owed to the member that the assignor chose
	}
	g.reassigned[tp] = reassignment{from, to}
	if from == to {
		delete(g.reassigned, tp)
	}
}

// moves collects changes of targets, so that each target is rewritten once.
type moves map[kafka.TopicPartition]reassignment

// apply rewrites the targets, and reports whether there was any move.
func (mv moves) apply() (moved bool) {
	changed := map[*member]bool{}
	for tp, move := range mv {
		move.to.target = append(move.to.target, tp)
		changed[move.from] = true
		changed[move.to] = true
	}

	for m := range changed {
		m.target = slices.DeleteFunc(m.target, func(tp kafka.TopicPartition) bool {
			return mv[tp].from == m && mv[tp].to != m
		})
		slices.SortFunc(m.target, kafka.TopicPartition.Compare)
		m.target = slices.Compact(m.target)
	}
	return len(mv) > 0
}

// reassignOrphans moves orphans away from members that have become busy. If orphans are left, it notifies the busy members, so that the
// first of them to poll takes the orphans. It is called when a member may have become busy.
func (g *group) reassignOrphans() {
	g.settleReassignments(nil)
	if len(g.orphans) == 0 {
		return
	}
	for _, m := range g.members {
		if m.isBusy() {
			g.notify(m)
		}
	}
}

// settleReassignments returns to m what was reassigned from it, and reassigns the orphans that can move now. m may be
// nil. A change of targets starts a new group epoch.
func (g *group) settleReassignments(m *member) {
	if g.needsTarget() { // the next target ends all reassignments
		return
	}

	planned := moves{}
	for tp, r := range g.reassigned {
		if r.from == m {
			g.reassign(planned, tp, r.to, m)
		}
	}
	returned := planned.apply()
	moved := g.moveOrphans()
	if returned || moved {
		g.generation++
		g.announceTarget()
	}
}
