package group

import "slices"

// optimize makes the loads as even as subscriptions allow: it minimizes the sum of their squares. Among such
// assignments it picks one that moves the fewest partitions from their owners.
//
// This is a minimum-cost flow problem. Members are nodes. There is an edge from a to b if a has a partition whose topic
// b subscribes to. Its cost is the change in the number of moves: 1 from the owner, -1 to the owner, otherwise 0. An
// extra node stands for the outside: an edge from it lowers a member's load by one, and an edge to it raises the load.
// Moving one partition along each edge of a negative cycle improves the assignment. Without such a cycle it is optimal.
//
// Each search is cubic in the number of members. Few are needed, because level has done most of the work.
func (b *balancer) optimize() {
	for {
		g := b.graph()
		cycle := g.negativeCycle()
		if cycle == nil {
			return
		}

		for i, from := range cycle {
			to := cycle[(i+1)%len(cycle)]
			if from != g.outside() && to != g.outside() {
				b.move(from, to, g.edges[from][to].partition)
			}
		}
	}
}

func (b *balancer) move(from, to int, p partitionRef) {
	i := slices.Index(b.assigned[from], p)
	b.assigned[from] = slices.Delete(b.assigned[from], i, i+1)
	b.assigned[to] = append(b.assigned[to], p)
}

// edge is the cheapest way to move a partition from one member to another.
type edge struct {
	exists    bool
	cost      int64
	partition partitionRef
}

// graph has the members as nodes, and the outside as the last one.
type graph struct{ edges [][]edge }

func (g *graph) outside() int { return len(g.edges) - 1 }

// graph builds the graph that optimize describes, for the assignment so far.
func (b *balancer) graph() *graph {
	outside := len(b.assigned)
	g := &graph{edges: make([][]edge, outside+1)}
	for i := range g.edges {
		g.edges[i] = make([]edge, outside+1)
	}

	loadWeight := int64(b.total() + 1) // one unit of the sum of squares outweighs all moves
	for from, assigned := range b.assigned {
		// The square of a load changes by 1-2*load if it falls by one, and by 1+2*load if it rises.
		load := int64(len(assigned))
		if load > 0 {
			g.edges[outside][from] = edge{exists: true, cost: loadWeight * (1 - 2*load)}
		}
		g.edges[from][outside] = edge{exists: true, cost: loadWeight * (1 + 2*load)}

		for _, p := range assigned {
			owner := b.prevOwner[p.topic][p.partition]
			for _, to := range b.subscribers[p.topic] {
				if to == from {
					continue
				}
				cost := int64(0)
				switch owner {
				case from:
					cost = 1
				case to:
					cost = -1
				}
				if e := &g.edges[from][to]; !e.exists || cost < e.cost {
					*e = edge{exists: true, cost: cost, partition: p}
				}
			}
		}
	}
	return g
}

// negativeCycle returns the nodes of a negative cycle in order, or nil (Bellman-Ford). It checks the predecessor links
// after each round, since any cycle among them is negative.
func (g *graph) negativeCycle() []int {
	n := len(g.edges)
	dist := make([]int64, n)
	prev := make([]int, n) // the node before, on the shortest path so far; -1: none
	for i := range prev {
		prev[i] = -1
	}

	for changed := true; changed; {
		changed = false
		for from := range n {
			for to := range n {
				if e := &g.edges[from][to]; e.exists && dist[from]+e.cost < dist[to] {
					dist[to] = dist[from] + e.cost
					prev[to] = from
					changed = true
				}
			}
		}
		if cycle := findCycle(prev); cycle != nil {
			return cycle
		}
	}
	return nil
}

// findCycle returns a cycle of the predecessor links in forward order, or nil.
func findCycle(prev []int) []int {
	seen := make([]int, len(prev)) // the walk that visited the node, counted from 1
	for start := range prev {
		at := start
		for at >= 0 && seen[at] == 0 {
			seen[at] = start + 1
			at = prev[at]
		}
		if at < 0 || seen[at] != start+1 { // the walk has ended, or has run into an earlier one
			continue
		}

		cycle := []int{at}
		for next := prev[at]; next != at; next = prev[next] {
			cycle = append(cycle, next)
		}
		slices.Reverse(cycle)
		return cycle
	}
	return nil
}
