package group

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// busyAfter is how long a local member may be out of its poll before partitions stop waiting for it.
const busyAfter = 100 * time.Millisecond

// lending keeps partitions from waiting for a new owner that is busy. Such a partition moves to the target of another
// member, and back at the busy member's next heartbeat. Kafka has no such thing: it cannot see that a member is busy.
//
// Only a new result of the assignor leads to loans. A partition that is on its way between two members is not lent, or
// two members that poll in turn would pass it back and forth for ever.
type lending struct {
	loans     map[kafka.TopicPartition]loan
	orphans   map[kafka.TopicPartition]bool // without an owner since the assignor ran
	lendTimer deadline                      // runs while an orphan waits for a member that may turn out to be busy
}

type loan struct{ from, to *member }

func (m *member) isBusy() bool { return m.away || m.local != nil && m.local.Busy() >= busyAfter }

// planLoans adjusts a new target. Only balancing assignors allow it: with the others it matters which member gets which
// partition.
func (g *group) planLoans(a Assignor) {
	g.loans, g.orphans = map[kafka.TopicPartition]loan{}, map[kafka.TopicPartition]bool{}
	if !onlyBalances(a) {
		return
	}
	for _, m := range g.members {
		for _, tp := range slices.Clone(m.target) {
			if m.held[tp] != nil {
				continue
			}
			owners := g.owners[tp]
			switch {
			case len(owners) == 0:
				g.orphans[tp] = true
			case isUsable(owners[0].held[tp]) && owners[0].subscribes(tp.Topic) && !owners[0].away && m.isBusy():
				g.lend(tp, m, owners[0])
			}
		}
	}
	g.moveOrphans()
}

// moveOrphans lends the orphans of busy members to the least loaded subscribers that are not busy.
func (g *group) moveOrphans() (moved bool) {
	if len(g.orphans) == 0 {
		g.lendTimer.cancel()
		return false
	}
	var busy, ready []*member
	for _, m := range g.members {
		if m.isBusy() {
			busy = append(busy, m)
		} else {
			ready = append(ready, m)
		}
	}
	for _, m := range busy {
		for _, tp := range slices.Clone(m.target) {
			if !g.orphans[tp] {
				continue
			}
			if to := leastLoaded(ready, tp.Topic); to != nil {
				g.lend(tp, m, to)
				moved = true
			}
		}
	}
	if g.lendTimer.at.IsZero() && slices.ContainsFunc(ready, func(m *member) bool {
		return m.local != nil && slices.ContainsFunc(m.target, func(tp kafka.TopicPartition) bool { return g.orphans[tp] })
	}) {
		g.lendTimer.set(busyAfter)
	}
	return moved
}

func leastLoaded(members []*member, topic string) (best *member) {
	for _, m := range members {
		if (best == nil || len(m.target) < len(best.target)) && m.subscribes(topic) {
			best = m
		}
	}
	return best
}

func (g *group) lend(tp kafka.TopicPartition, from, to *member) {
	moveTarget(tp, from, to)
	if l, ok := g.loans[tp]; ok {
		from = l.from
	}
	g.loans[tp] = loan{from, to}
}

func moveTarget(tp kafka.TopicPartition, from, to *member) {
	i, _ := slices.BinarySearchFunc(from.target, tp, kafka.TopicPartition.Compare)
	from.target = slices.Delete(from.target, i, i+1)
	i, _ = slices.BinarySearchFunc(to.target, tp, kafka.TopicPartition.Compare)
	to.target = slices.Insert(to.target, i, tp)
}

// lendOrphans is for when a member may have become busy.
func (g *group) lendOrphans() { g.settleLoans(nil) }

// settleLoans returns to m what was lent from it, and lends the orphans that can be lent now.
func (g *group) settleLoans(m *member) {
	if g.needsTarget() { // the next target replaces all loans
		return
	}
	moved := false
	for tp, l := range g.loans {
		if l.from == m {
			moveTarget(tp, l.to, m)
			delete(g.loans, tp)
			moved = true
		}
	}
	if g.moveOrphans() || moved {
		g.generation++
		g.announceTarget()
	}
}
