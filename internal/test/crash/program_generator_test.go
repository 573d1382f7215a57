package crash

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// flowTick is the unit of all times in the model of a user's program.
const flowTick = 100 * time.Millisecond

func flowTicks(r *rand.Rand, lo, hi int) time.Duration {
	return time.Duration(between(r, lo, hi)) * flowTick
}

func pickFrom[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// A flowJob is one record with the program that its handler follows. It never changes. Its name is the record's value.
type flowJob struct {
	name, id, kind string
	first          *flowCall // nil: the handler only finishes
	nextRound      *flowJob  // nil: none
	firstRound     *flowJob  // the job itself, unless it is a later round
}

type flowVerb int

const (
	verbTry flowVerb = iota
	verbSleep
	verbAwait
	verbAll
	verbGiveUp // returns the last failure, as a saga does after its compensations; it does nothing once the faults have stopped
)

// A flowCall is a node of a program. The branches of a call may join again, but never form a loop.
type flowCall struct {
	verb flowVerb
	name string

	duration    time.Duration // how long a step or a sleep takes; the timeout of Await
	maxAttempts int
	failureRate float64
	children    []*flowJob

	then, otherwise *flowCall // after a success and a failure; nil: Finish
	isFatal         bool      // the handler returns the failure of the step, or the death of a child
}

// The signals of all programs have few names, so that a random one often finds an Await.
var flowSignals = []string{"yes", "no", "later"}

var flowKinds = []string{"order", "trip", "mail"}

// longestStep is below nine tenths of the DrainTimeout, so an orderly stop excuses nothing.
const longestStep = 8 * flowTick

type flowGenerator struct {
	r    *rand.Rand
	jobs int
}

// job draws a job with its later rounds, and with descendants down to a depth.
func (g *flowGenerator) job(id string, depth int) *flowJob {
	first := g.round(id, pickFrom(g.r, flowKinds...), depth)
	first.firstRound = first
	for last := first; id != "" && chance(g.r, 0.25); last = last.nextRound {
		last.nextRound = g.round(id, first.kind, 0)
		last.nextRound.firstRound = first
	}
	return first
}

// newID returns an id that no job has.
func (g *flowGenerator) newID() string { return fmt.Sprint("id", g.jobs+1) }

func (g *flowGenerator) round(id, kind string, depth int) *flowJob {
	g.jobs++
	j := &flowJob{name: fmt.Sprint("j", g.jobs), id: id, kind: kind}
	p := &flowProgram{flowGenerator: g, depth: depth}
	if id != "" {
		p.signals = flowSignals
	}
	j.first = p.chain(between(g.r, 1, 2+depth), nil)
	return j
}

// flowProgram draws the calls of one job.
type flowProgram struct {
	*flowGenerator
	depth   int
	calls   int
	signals []string // that no Await has yet
}

// chain draws n calls that lead to rest.
func (p *flowProgram) chain(n int, rest *flowCall) *flowCall {
	for range n {
		rest = p.call(rest)
	}
	return rest
}

func (p *flowProgram) call(rest *flowCall) *flowCall {
	r := p.r
	p.calls++
	c := &flowCall{then: rest, otherwise: rest}
	switch n := r.IntN(100); {
	case n < 15:
		c.verb = verbSleep
		c.name = fmt.Sprint("sleep", p.calls)
		c.duration = flowTicks(r, 0, 20)
		return c
	case n < 35 && len(p.signals) > 0:
		c.verb = verbAwait
		c.name = p.signals[0]
		c.duration = pickFrom(r, 0, -1, flowTicks(r, 1, 10), flowTicks(r, 1, 40))
		p.signals = p.signals[1:]
	case n < 55 && p.depth > 0:
		c.verb = verbAll
		c.name = fmt.Sprint("all", p.calls)
		c.isFatal = chance(r, 0.6)
		for range between(r, 1, 2) {
			c.children = append(c.children, p.job(pickFrom(r, "", p.newID()), r.IntN(p.depth)))
		}
	default:
		c.verb = verbTry
		c.name = fmt.Sprint("step", p.calls)
		c.isFatal = chance(r, 0.4)
		c.duration = pickFrom(r, 0, flowTick, longestStep)
		c.maxAttempts = between(r, 1, 3)
		c.failureRate = pickFrom(r, 0, 0.4, 0.8)
	}
	if p.calls < 8 && chance(r, 0.7) {
		p.branch(c)
	}
	return c
}

// branch gives a call other calls for its failure. They end the job, give it up, or join those of its success.
func (p *flowProgram) branch(c *flowCall) {
	giveUp := &flowCall{verb: verbGiveUp, name: "give up"}
	c.otherwise = p.chain(between(p.r, 1, 2), pickFrom(p.r, nil, giveUp, c.then))
	c.then = p.chain(between(p.r, 0, 1), c.then)
}

// family returns a job, its later rounds and all its descendants.
func (j *flowJob) family() (jobs []*flowJob) {
	seen := map[*flowCall]bool{nil: true}
	var visit func(c *flowCall)
	visit = func(c *flowCall) {
		if seen[c] {
			return
		}
		seen[c] = true
		for _, child := range c.children {
			jobs = append(jobs, child.family()...)
		}
		visit(c.then)
		visit(c.otherwise)
	}
	for ; j != nil; j = j.nextRound {
		jobs = append(jobs, j)
		visit(j.first)
	}
	return jobs
}
