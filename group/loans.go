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
	orphans   map[kafka.TopicPartition]*member // without an owner since the assignor ran, and whose target they are in
	lendTimer deadline                         // runs while an orphan waits for a member that may turn out to be busy
}

type loan struct{ from, to *member }

func (m *member) isBusy() bool { return m.away || m.local != nil && m.local.Busy() >= busyAfter }

// planLoans adjusts a new target. Only balancing assignors allow it: with the others it matters which member gets which
// partition.
func (g *group) planLoans(a Assignor) {
	g.loans, g.orphans = map[kafka.TopicPartition]loan{}, map[kafka.TopicPartition]*member{}
	if !onlyBalances(a) {
		return
	}
	mv := moves{}
	for _, m := range g.members {
		for _, tp := range m.target {
			if m.held[tp] != nil {
				continue
			}
			owners := g.owners[tp]
			switch {
			case len(owners) == 0:
				g.orphans[tp] = m
			case isUsable(owners[0].held[tp]) && owners[0].subscribes(tp.Topic) && !owners[0].away && m.isBusy():
				g.lend(mv, tp, m, owners[0])
			}
		}
	}
	mv.apply()
	g.moveOrphans()
}

// moveOrphans lends the orphans of busy members to the least loaded subscribers that are not busy.
func (g *group) moveOrphans() (moved bool) {
	var waiting []kafka.TopicPartition
	for tp, m := range g.orphans {
		if m.isBusy() {
			waiting = append(waiting, tp)
		} else {
			g.watch(m)
		}
	}
	if len(waiting) == 0 {
		return false
	}
	slices.SortFunc(waiting, kafka.TopicPartition.Compare)
	ready, mv := slices.DeleteFunc(slices.Clone(g.members), (*member).isBusy), moves{}
	var takers []*member
	var loads []int
	gained := map[*member]int{}
	for i, tp := range waiting {
		if i == 0 || tp.Topic != waiting[i-1].Topic {
			takers, loads = takers[:0], loads[:0]
			for _, m := range ready {
				if m.subscribes(tp.Topic) {
					takers, loads = append(takers, m), append(loads, len(m.target)+gained[m])
				}
			}
		}
		if len(takers) > 0 {
			k := slices.Index(loads, slices.Min(loads))
			g.lend(mv, tp, g.orphans[tp], takers[k])
			g.watch(takers[k])
			loads[k]++
			gained[takers[k]]++
		}
	}
	return mv.apply()
}

// watch looks at the orphans again when m can turn out to be busy.
func (g *group) watch(m *member) {
	if !isLocal(m) {
		return
	}
	if left := busyAfter - m.local.Busy(); g.lendTimer.at.IsZero() || left < time.Until(g.lendTimer.at) {
		g.lendTimer.set(left)
	}
}

// lend adds a move to mv. A move back to the member that the assignor chose ends the loan.
func (g *group) lend(mv moves, tp kafka.TopicPartition, from, to *member) {
	mv[tp] = loan{from, to}
	if g.orphans[tp] != nil {
		g.orphans[tp] = to
	}
	if l, ok := g.loans[tp]; ok {
		from = l.from
	}
	if g.loans[tp] = (loan{from, to}); from == to {
		delete(g.loans, tp)
	}
}

// moves collects changes of targets, so that each target is rewritten once.
type moves map[kafka.TopicPartition]loan

func (mv moves) apply() (moved bool) {
	changed := map[*member]bool{}
	for tp, l := range mv {
		l.to.target = append(l.to.target, tp)
		changed[l.from], changed[l.to] = true, true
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

// lendOrphans is for when a member may have become busy. If all subscribers are, the first to poll takes the orphans.
func (g *group) lendOrphans() {
	g.settleLoans(nil)
	if len(g.orphans) == 0 {
		return
	}
	for _, m := range g.members {
		if m.isBusy() {
			g.notify(m)
		}
	}
}

// settleLoans returns to m what was lent from it, and lends the orphans that can be lent now.
func (g *group) settleLoans(m *member) {
	if g.needsTarget() { // the next target replaces all loans
		return
	}
	mv := moves{}
	for tp, l := range g.loans {
		if l.from == m {
			g.lend(mv, tp, l.to, m)
		}
	}
	if returned := mv.apply(); g.moveOrphans() || returned {
		g.generation++
		g.announceTarget()
	}
}
