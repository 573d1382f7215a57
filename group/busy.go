package group

import (
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// balanceAroundBusy runs a balancing assignor. Among equally good targets it picks one that asks few changes of busy members.
func (g *group) balanceAroundBusy(assignor Assignor) map[string][]kafka.TopicPartition {
	members, counts := g.assignorInput(assignor.Name())
	rank := make(map[string]int, len(members))
	for _, m := range g.members {
		if !m.away && m.isBusy() {
			rank[m.id] = -1 // in an uneven split, the first members keep the extra partitions
		}
	}
	slices.SortStableFunc(members, func(x, y Member) int { return rank[x.ID] - rank[y.ID] })

	target := assignor.Assign(members, counts)
	for _, m := range g.members {
		if m.local != nil && m.local.InHand != nil {
			g.keepInHand(m, m.local.InHand(), target)
		}
	}
	return target
}

// keepInHand changes target so that m keeps tp, which it is working on and cannot give up now. The member that was to
// get tp gets another partition of m's target instead, if it subscribes to one. tp may be nil.
func (g *group) keepInHand(m *member, tp *kafka.TopicPartition, target map[string][]kafka.TopicPartition) {
	mine := target[m.id]
	if tp == nil || slices.Contains(mine, *tp) || m.owned[*tp] == nil || !m.subscribes(tp.Topic) {
		return
	}

	for _, next := range g.members {
		theirs := target[next.id]
		wanted := slices.Index(theirs, *tp)
		if wanted < 0 {
			continue
		}
		substitute := slices.IndexFunc(mine, func(p kafka.TopicPartition) bool { return next.subscribes(p.Topic) })
		if substitute >= 0 {
			mine[substitute], theirs[wanted] = theirs[wanted], mine[substitute]
		}
		return
	}
}
