//go:build invariants || sabotage

package group

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// These functions panic if an invariant of the package doc is broken. The group is locked.

func (g *group) violated(format string, args ...any) {
	panic(fmt.Sprintf("group %q, generation %d: %s", g.name, g.generation, fmt.Sprintf(format, args...)))
}

// assertMayTake checks a partition that m is about to get. Only owners that are meant to share it may still have it.
func (g *group) assertMayTake(m *member, tp kafka.TopicPartition) {
	if !m.targets(tp) {
		g.violated("%s gets %s, which is not in its target", m.id, tp)
	}
	for _, owner := range g.owners[tp] {
		if !owner.targets(tp) || isRevoking(owner.owned[tp]) {
			g.violated("%s gets %s before %s has given it up", m.id, tp, owner.id)
		}
	}
}

// assertOneTargetEach checks a new target. An assignor that only balances never shares a partition.
func (g *group) assertOneTargetEach(assignor Assignor) {
	if !onlyBalances(assignor) {
		return
	}
	chosen := map[kafka.TopicPartition]*member{}
	for _, m := range g.members {
		for _, tp := range m.target {
			if other := chosen[tp]; other != nil {
				g.violated("%s is in the targets of %s and %s", tp, other.id, m.id)
			}
			chosen[tp] = m
		}
	}
}

// assertMayTell checks that m may learn of its partitions: it is a member, and a restart cannot repeat the generation.
func (g *group) assertMayTell(m *member) {
	if g.byID(m.id) != m {
		g.violated("%s is told its partitions, and is no member", m.id)
	}
	if g.generation > g.reservedEpoch {
		g.violated("%s is told its partitions, and the store has generation %d", m.id, g.reservedEpoch)
	}
}

// assertPhaseEnds checks that a rebalance of a classic group has its timeout.
func (g *group) assertPhaseEnds() {
	isRebalancing := g.state == PreparingRebalance || g.state == CompletingRebalance
	if isRebalancing && !g.incremental && !g.phaseTimer.isSet() {
		g.violated("%s has no timeout", g.state)
	}
}
