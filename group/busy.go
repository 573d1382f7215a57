package group

import (
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// balanceAroundBusy runs a balancing assignor. Among equally good targets it picks one that needs little of busy members.
func (g *group) balanceAroundBusy(a Assignor) map[string][]kafka.TopicPartition {
	members, counts := g.assignorInput(a.Name())
	rank := make(map[string]int, len(members))
	for _, m := range g.members {
		if !m.away && m.isBusy() {
			rank[m.id] = -1 // the first members keep the odd partitions
		}
	}
	slices.SortStableFunc(members, func(x, y Member) int { return rank[x.ID] - rank[y.ID] })
	target := a.Assign(members, counts)
	for _, m := range g.members {
		if m.local != nil && m.local.InHand != nil {
			g.keepInHand(m, m.local.InHand(), target)
		}
	}
	return target
}

// keepInHand lets m give up another partition in place of tp, which it works on.
func (g *group) keepInHand(m *member, tp *kafka.TopicPartition, target map[string][]kafka.TopicPartition) {
	mine := target[m.id]
	if tp == nil || slices.Contains(mine, *tp) || m.held[*tp] == nil || !m.subscribes(tp.Topic) {
		return
	}
	for _, next := range g.members {
		theirs := target[next.id]
		if i := slices.Index(theirs, *tp); i >= 0 {
			if k := slices.IndexFunc(mine, func(p kafka.TopicPartition) bool { return next.subscribes(p.Topic) }); k >= 0 {
				mine[k], theirs[i] = theirs[i], mine[k]
			}
			return
		}
	}
}
