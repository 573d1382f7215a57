package spread

import (
	"cmp"
	"slices"
	"strings"
)

// Member is a report with the group's generation in which its instance got its last plan.
type Member struct {
	Report
	Generation int32
}

// rank keeps a script from taking shards that a service could run. Only the members of the highest rank get any.
func (m Member) rank() int { return -slices.Index([]bool{m.HasInputs, m.HasHandlers, true}, true) }

// bond is what ties an instance to a shard, as a set of the lists in its Report.
type bond uint8

const (
	cached bond = 1 << iota
	warm
	wasStandby
	wasTarget
	wasOwner
)

// maker makes one plan.
type maker struct {
	members []Member
	bonds   [][]bond // by shard and member
	crews   []Crew
}

// Make returns the plan for a number of shards. It is the same for any order of the members, and empty if there are none.
func Make(members []Member, shards int) (p Plan) {
	members = slices.SortedFunc(slices.Values(members), func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	if len(members) == 0 {
		return p
	}
	highest := slices.MaxFunc(members, func(a, b Member) int { return a.rank() - b.rank() }).rank()
	passive := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.rank() == highest })
	members = slices.DeleteFunc(members, func(m Member) bool { return m.rank() < highest })

	m := newMaker(members, shards)
	m.findOwners()
	m.chooseTargets()
	m.moveToTargets()
	m.chooseStandbys()
	m.keepSpares()
	for _, member := range slices.Concat(members, passive) {
		p.Instances = append(p.Instances, member.Instance)
	}
	p.Shards = m.crews
	return p
}

func newMaker(members []Member, shards int) *maker {
	m := &maker{members: members}
	for range shards {
		m.bonds = append(m.bonds, make([]bond, len(members)))
		m.crews = append(m.crews, Crew{Owner: NoInstance, Target: NoInstance, Standby: NoInstance})
	}
	for i, r := range members {
		for b, list := range map[bond][]int{cached: r.Cached, warm: r.Warm, wasStandby: r.Standby, wasTarget: r.Target, wasOwner: r.Owner} {
			for _, shard := range list {
				if shard >= 0 && shard < shards {
					m.bonds[shard][i] |= b
				}
			}
		}
	}
	return m
}

func (m *maker) has(shard, member int, b bond) bool {
	return member != NoInstance && m.bonds[shard][member]&b == b
}

// pick returns the member with the lowest cost among those that are allowed, or NoInstance. Ties go round with the shard's number, so that
// the shards of one instance have their standbys on many others.
func (m *maker) pick(shard int, isAllowed func(member int) bool, cost func(member int) int) int {
	best, count := NoInstance, len(m.members)
	for i := range count {
		member := (shard + shard/count + i) % count
		if isAllowed(member) && (best == NoInstance || cost(member) < cost(best)) {
			best = member
		}
	}
	return best
}

// findOwners finds the present owner of each shard. Of two that claim it, one has been away, and has an earlier generation.
func (m *maker) findOwners() {
	for shard := range m.crews {
		m.crews[shard].Owner = m.pick(shard,
			func(member int) bool { return m.has(shard, member, wasOwner) },
			func(member int) int { return -int(m.members[member].Generation) })
	}
}

// chooseTargets takes from each owner the shards beyond its quota, and gives them and the orphans to the members with room. It
// prefers the moves that have begun, and then those for which the least must be loaded.
func (m *maker) chooseTargets() {
	room := m.roomInQuotas()
	for _, needed := range []bond{wasTarget, warm, cached, 0} {
		for shard := range m.crews {
			crew := &m.crews[shard]
			isFree := crew.Owner == NoInstance || room[crew.Owner] < 0
			if crew.Target != NoInstance || !isFree {
				continue
			}
			crew.Target = m.pick(shard,
				func(member int) bool { return room[member] > 0 && m.has(shard, member, needed) },
				func(member int) int { return -room[member] })
			if crew.Target == NoInstance {
				continue
			}
			room[crew.Target]--
			if crew.Owner != NoInstance {
				room[crew.Owner]++
			}
		}
	}
	for shard, crew := range m.crews {
		if crew.Target == NoInstance {
			m.crews[shard].Target = crew.Owner
		}
	}
}

// roomInQuotas returns how many shards each member lacks, which is negative if it owns too many. If the shards do not divide evenly,
// the larger quotas go first to those that fill them already, and then to those that are warm for a shard without an owner.
func (m *maker) roomInQuotas() []int {
	count := len(m.members)
	smaller := len(m.crews) / count
	room := slices.Repeat([]int{smaller}, count)
	orphans := make([]int, count)
	for shard, crew := range m.crews {
		if crew.Owner != NoInstance {
			room[crew.Owner]--
			continue
		}
		for member := range count {
			if m.has(shard, member, warm) {
				orphans[member]++
			}
		}
	}

	order := make([]int, count)
	for i := range order {
		order[i] = i
	}
	excess := func(member, more int) int { return min(max(more-room[member], 0), 1) }
	slices.SortStableFunc(order, func(a, b int) int {
		return cmp.Or(excess(b, 0)-excess(a, 0), excess(b, orphans[b])-excess(a, orphans[a]), len(m.members[b].Target)-len(m.members[a].Target))
	})
	for _, member := range order[:len(m.crews)%count] {
		room[member]++
	}
	return room
}

// moveToTargets gives each shard to the member that can run it soonest, which is its target once that is warm.
func (m *maker) moveToTargets() {
	for shard, crew := range m.crews {
		m.crews[shard].Owner = m.pick(shard, func(int) bool { return true }, func(member int) int {
			isWarm, isCached := m.has(shard, member, warm), m.has(shard, member, cached)
			isTarget, isOwner := member == crew.Target, member == crew.Owner
			ranks := []bool{isWarm && isTarget, isWarm && isOwner, isWarm, isOwner, isCached && isTarget, isCached, isTarget, true}
			return slices.Index(ranks, true)
		})
	}
}

// chooseStandbys gives each shard a standby besides its target. A member gets more than its share only if no other can take the shard.
func (m *maker) chooseStandbys() {
	share := (len(m.crews) + len(m.members) - 1) / len(m.members)
	loads := make([]int, len(m.members))
	for _, limit := range []int{share, len(m.crews)} {
		for _, needed := range []bond{wasStandby, warm, cached, 0} {
			for shard := range m.crews {
				crew := &m.crews[shard]
				if crew.Standby != NoInstance {
					continue
				}
				crew.Standby = m.pick(shard,
					func(member int) bool {
						return member != crew.Target && loads[member] < limit && m.has(shard, member, needed)
					},
					func(member int) int { return loads[member] })
				if crew.Standby != NoInstance {
					loads[crew.Standby]++
				}
			}
		}
	}
}

// keepSpares keeps the warm copies of a shard until its crew is warm, and all copies while none is.
func (m *maker) keepSpares() {
	for shard := range m.crews {
		crew := &m.crews[shard]
		if m.has(shard, crew.Target, warm) && m.has(shard, crew.Standby, warm) {
			continue
		}
		needed := warm
		if !m.has(shard, crew.Owner, warm) {
			needed = cached
		}
		for member := range m.members {
			if m.has(shard, member, needed) && !crew.Has(member) {
				crew.Spares = append(crew.Spares, member)
			}
		}
	}
}
