package crash

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// This file explores all orders of the requests by which instances claim, extend and collect a chain. It models the rules, and
// uses none of the engine's code. It has no clock: a standby may claim at any time, after any increment that it has ever seen.

const (
	modelInstances = 3
	modelNames     = 8 // of increments; the first has the number 1
)

// claimRules are the protocol's safeguards.
type claimRules struct {
	listsBases  bool // a claim is void if a base at or above it has a pointer
	keepsClaims bool // claims are not collected
}

type claimPhase int8

const (
	standingBy claimPhase = iota
	claiming              // it creates its claim
	checking              // it lists the bases
	writing               // it creates its next increment
	closed
)

// claimant is an instance, and the number of the increment that it works on.
type claimant struct {
	phase  claimPhase
	number int8
}

// claimState is the store and all instances. An instance's id is its index plus one, and 0 stands for none.
type claimState struct {
	instances [modelInstances]claimant
	stored    [modelNames]int8 // the creator of the object that has the name now
	chain     [modelNames]int8 // the first creator of the name
	isClaim   [modelNames]bool // in the chain
	head      int8
	base      int8 // the newest with a pointer, which is never deleted
}

// isSafe reports whether the last increment that each writer takes for stored is its own in the chain.
func (s claimState) isSafe() bool {
	for i, in := range s.instances {
		if in.phase == writing && s.chain[in.number-1] != int8(i+1) {
			return false
		}
	}
	return true
}

// collectionSteps may happen at any time, since a writer that has been replaced goes on with them.
func (s claimState) collectionSteps(rules claimRules) (next []claimState) {
	for n := int8(1); n <= s.head; n++ {
		after := s
		switch {
		case n > s.base && !s.isClaim[n]:
			after.base = n
		case n < s.base && !(s.isClaim[n] && rules.keepsClaims):
			after.stored[n] = 0
		}
		next = append(next, after)
	}
	return next
}

// instanceSteps has a create and its response as separate steps, so responses get lost and creates are repeated.
func (s claimState) instanceSteps(rules claimRules, i int, last int8) (next []claimState) {
	in, id := s.instances[i], int8(i+1)
	becomes := func(phase claimPhase, number int8) {
		after := s
		after.instances[i] = claimant{phase, number}
		next = append(next, after)
	}
	switch {
	case in.phase == closed || in.number > last:
	case in.phase == standingBy:
		for seen := range s.head + 1 {
			becomes(claiming, seen+1)
		}
	case in.phase == checking && rules.listsBases && s.base >= in.number:
		becomes(standingBy, 0)
	case in.phase == checking:
		becomes(writing, in.number+1)
	case s.stored[in.number] == 0:
		next = append(next, s.withCreate(in, id))
	case in.phase == claiming && s.stored[in.number] == id:
		becomes(checking, in.number)
	case in.phase == claiming:
		becomes(standingBy, 0)
	case s.stored[in.number] == id:
		becomes(writing, in.number+1)
	default:
		becomes(closed, 0)
	}
	return next
}

func (s claimState) withCreate(in claimant, id int8) claimState {
	s.stored[in.number] = id
	if in.number > s.head {
		s.head = in.number
		s.chain[in.number] = id
		s.isClaim[in.number] = in.phase == claiming
	}
	return s
}

// explore visits all states with up to last increments, and stops at one that is not safe.
func (rules claimRules) explore(last int8) (states int, unsafe *claimState) {
	seen := map[claimState]bool{{}: true}
	for queue := []claimState{{}}; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		if !s.isSafe() {
			return len(seen), &s
		}
		next := s.collectionSteps(rules)
		for i := range s.instances {
			next = append(next, s.instanceSteps(rules, i, last)...)
		}
		for _, after := range next {
			if !seen[after] {
				seen[after] = true
				queue = append(queue, after)
			}
		}
	}
	return len(seen), nil
}

// In no order of requests does a writer rely on an increment outside the chain, and that needs both safeguards. (R2, R4)
func TestRemoteClaimsAsAModel(t *testing.T) {
	last := kit.Size[int8](4, 5)
	states, unsafe := claimRules{listsBases: true, keepsClaims: true}.explore(last)
	if unsafe != nil {
		t.Fatalf("R2: two chains: %+v", *unsafe)
	}
	t.Logf("%d states", states)
	for _, weaker := range []claimRules{{listsBases: true}, {keepsClaims: true}} {
		if _, unsafe := weaker.explore(last); unsafe == nil {
			t.Errorf("the model finds no fault with %+v", weaker)
		}
	}
}
