package crash

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// flowTick is the unit of all times in the model of a user's program.
const flowTick = 100 * time.Millisecond

func flowTicks(r *rand.Rand, lo, hi int) time.Duration {
	return time.Duration(between(r, lo, hi)) * flowTick
}

func pickFrom[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// A flowJob is one record with the program that its handler follows. It never changes. Its name is the record's value.
//
// The manual has rounds of two sorts. Here a round is a job that Finish has enqueued, and a lap is what Continue begins in one job.
type flowJob struct {
	name, id, kind string
	laps           []*flowCall // the first call of each
	calls          []*flowCall // of all laps
	nextRound      *flowJob    // nil: none
	firstRound     *flowJob    // the job itself, unless it is a later round
	parent         *flowJob    // of a child and of its later rounds
	undoOf         *flowJob    // the job that gives it to Undo
	deadline       time.Time   // zero: none

	// mayNotCome says that it comes at some time after it is sent, or never. It is a child with an id that other jobs have had, or
	// the start of a message.
	mayNotCome bool
}

// isChild reports whether All waits for the job.
func (j *flowJob) isChild() bool { return j.parent != nil && j.firstRound == j }

// isBelow reports whether the job is a descendant of another.
func (j *flowJob) isBelow(other *flowJob) bool {
	return j.parent != nil && (j.parent == other || j.parent.isBelow(other))
}

type flowVerb int

const (
	verbTry flowVerb = iota
	verbSleep
	verbAwait
	verbAll
	verbReceive
	verbUndo
	verbAbort
	verbContinue
	verbGroup  // runs its branches on goroutines, as an errgroup does
	verbGiveUp // returns the last failure, as a saga does after its compensations; it does nothing once the faults have stopped
)

// A flowCall is a node of a program. The branches of a call may join again, but never form a loop.
type flowCall struct {
	verb  flowVerb
	name  string // other laps use it again
	lap   int
	group *flowCall // the one that has it in a branch, or nil

	duration    time.Duration // how long a step or a sleep takes; the timeout of Await or Receive
	maxAttempts int
	failureRate float64
	runsToEnd   bool
	children    []*flowJob
	box         string
	undos       []*flowJob // they reverse the step that follows
	hasToken    bool       // the handler takes that step's token for them

	branches []flowBranch
	cancels  bool // a step that fails in one branch cancels the others. A wait always does.

	then, otherwise *flowCall // after a success and a failure; nil: Finish
	isFatal         bool      // the handler returns the failure of the step, or the death of a child
}

// A flowBranch makes its calls in turn, up to the first step that fails.
type flowBranch struct {
	delay time.Duration // before each call, so that the branches meet in many orders
	calls []*flowCall
}

// isBeside reports whether two calls are in different branches of a group.
func (c *flowCall) isBeside(other *flowCall) bool {
	hasBoth := func(b flowBranch) bool { return slices.Contains(b.calls, c) && slices.Contains(b.calls, other) }
	return c.group != nil && c.group == other.group && !slices.ContainsFunc(c.group.branches, hasBoth)
}

// The signals of all programs have few names, so that a random one often finds an Await.
var flowSignals = []string{"yes", "no", "later"}

var flowBoxes = []string{"cart", "chat"}

var flowKinds = []string{"order", "trip", "mail"}

// undoKind is that of undos and their descendants. Only an id can stop those, and the descendants have none. So a retry of this kind
// frees all that a dead undo holds back.
const undoKind = "undo"

// longestStep is below nine tenths of the DrainTimeout, so an orderly stop excuses nothing.
const longestStep = 8 * flowTick

type flowGenerator struct {
	r       *rand.Rand
	jobs    int
	usedIDs []string // that the next children may take

	// Each history has rates of its own, so that some have much of what is rare in the others.
	idRate, roundRate, fanOutRate, deadlineRate, undoRate, abortRate, lapRate, groupRate float64
}

func newFlowGenerator(r *rand.Rand) flowGenerator {
	return flowGenerator{
		r: r, idRate: pickFrom(r, 0.5, 0.9), roundRate: pickFrom(r, 0.2, 0.5), fanOutRate: pickFrom(r, 0.25, 0.6),
		deadlineRate: pickFrom(r, 0, 0.05, 0.4), undoRate: pickFrom(r, 0.1, 0.5, 0.9), abortRate: pickFrom(r, 0, 0.2, 0.6),
		lapRate: pickFrom(r, 0, 0.2, 0.5), groupRate: pickFrom(r, 0, 0.15, 0.4),
	}
}

// job draws a job with its later rounds, and with descendants down to a depth.
func (g *flowGenerator) job(id, kind string, depth int) *flowJob {
	first := g.round(id, kind, depth)
	first.firstRound = first
	for last := first; id != "" && kind != undoKind && chance(g.r, g.roundRate); last = last.nextRound {
		last.nextRound = g.round(id, first.kind, 0)
		last.nextRound.firstRound = first
	}
	return first
}

// newID returns an id that no job has.
func (g *flowGenerator) newID() string { return fmt.Sprint("id", g.jobs+1) }

func (g *flowGenerator) idOrNone() string {
	if chance(g.r, g.idRate) {
		return g.newID()
	}
	return ""
}

func (g *flowGenerator) round(id, kind string, depth int) *flowJob {
	g.jobs++
	j := &flowJob{name: fmt.Sprint("j", g.jobs), id: id, kind: kind}
	if kind != undoKind && chance(g.r, g.deadlineRate) {
		j.deadline = time.Now().Add(flowTicks(g.r, 0, 60)).Truncate(time.Millisecond)
	}
	laps := 1
	for laps < 4 && chance(g.r, g.lapRate) {
		laps++
	}
	longLap := g.r.IntN(laps) // the others are short, or families would have thousands of jobs
	for lap := range laps {
		p := &flowProgram{flowGenerator: g, of: j, lap: lap, maxCalls: 2}
		if lap == longLap {
			p.depth = depth
			p.maxCalls = 8
		}
		if id != "" {
			p.signals = flowSignals
		}
		var end *flowCall
		if lap < laps-1 {
			end = &flowCall{verb: verbContinue, name: "continue", lap: lap}
		}
		j.laps = append(j.laps, p.chain(between(g.r, 1, 2+p.depth), end))
	}
	j.calls = j.listCalls()
	return j
}

// flowProgram draws the calls of one lap.
type flowProgram struct {
	*flowGenerator
	of       *flowJob
	lap      int
	depth    int
	calls    int
	maxCalls int      // from which on it draws no further branch or group
	signals  []string // that no Await has yet
}

// chain draws n calls that lead to rest.
func (p *flowProgram) chain(n int, rest *flowCall) *flowCall {
	for range n {
		rest = p.call(rest)
	}
	return rest
}

func (p *flowProgram) call(rest *flowCall) *flowCall {
	var c *flowCall
	if p.of.kind != undoKind && p.calls < p.maxCalls && chance(p.r, p.groupRate) {
		c = p.group()
	} else {
		c = p.single(p.r.IntN(100))
	}
	c.then = rest
	c.otherwise = rest
	if c.verb != verbSleep && p.calls < p.maxCalls && chance(p.r, 0.7) {
		p.branch(c)
	}
	return p.withUndo(c)
}

// single draws a call of package job. n is below 100, and chooses among the waits and a step.
func (p *flowProgram) single(n int) *flowCall {
	r := p.r
	p.calls++
	c := &flowCall{lap: p.lap}
	switch {
	case p.depth > 0 && chance(r, p.fanOutRate):
		c.verb = verbAll
		c.name = fmt.Sprint("all", p.calls)
		c.isFatal = chance(r, 0.6)
		for range between(r, 1, 2) {
			c.children = append(c.children, p.child())
		}
	case n < 15:
		c.verb = verbSleep
		c.name = fmt.Sprint("sleep", p.calls)
		c.duration = flowTicks(r, 0, 20)
	case n < 30 && len(p.signals) > 0:
		c.verb = verbAwait
		c.name = p.signals[0]
		c.duration = pickFrom(r, 0, -1, flowTicks(r, 1, 10), flowTicks(r, 1, 40))
		p.signals = p.signals[1:]
	case n < 50 && p.of.id != "":
		c.verb = verbReceive
		c.name = fmt.Sprint("receive", p.calls)
		c.box = pickFrom(r, flowBoxes[0], pickFrom(r, flowBoxes...))
		c.duration = pickFrom(r, 0, -1, flowTicks(r, 1, 10), flowTicks(r, 1, 40))
	default:
		return p.step()
	}
	return c
}

func (p *flowProgram) step() *flowCall {
	r := p.r
	p.calls++
	return &flowCall{
		verb: verbTry, name: fmt.Sprint("step", p.calls), lap: p.lap, isFatal: chance(r, 0.4), runsToEnd: chance(r, 0.5),
		duration: pickFrom(r, 0, flowTick, longestStep), maxAttempts: between(r, 1, 3), failureRate: pickFrom(r, 0, 0.4, 0.8),
	}
}

// group draws branches of steps. Only the first may wait too, since two readers of a box would report their messages in any order.
func (p *flowProgram) group() *flowCall {
	group := &flowCall{verb: verbGroup, name: "group", lap: p.lap, isFatal: chance(p.r, 0.4), cancels: chance(p.r, 0.5)}
	for i := range between(p.r, 2, 3) {
		branch := flowBranch{delay: pickFrom(p.r, 0, flowTick/10)}
		for range pickFrom(p.r, 1, 1, 2) {
			var c *flowCall
			if i == 0 {
				c = p.single(p.r.IntN(60))
			} else {
				c = p.step()
			}
			for c = p.withUndo(c); c != nil; c = c.then {
				c.group = group
				branch.calls = append(branch.calls, c)
			}
		}
		group.branches = append(group.branches, branch)
	}
	return group
}

func (p *flowProgram) child() *flowJob {
	id, kind := "", undoKind
	if p.of.kind != undoKind {
		id = p.idOrNone()
		kind = pickFrom(p.r, flowKinds...)
	}
	hasUsedID := id != "" && len(p.usedIDs) > 0
	if hasUsedID {
		id = p.usedIDs[0]
		p.usedIDs = p.usedIDs[1:]
	}
	child := p.job(id, kind, p.r.IntN(p.depth))
	child.mayNotCome = hasUsedID
	for round := child; round != nil; round = round.nextRound {
		round.parent = p.of
	}
	return child
}

// withUndo may put a call of Undo before a step. Its name is unique, since a parent may come to have its jobs.
func (p *flowProgram) withUndo(step *flowCall) *flowCall {
	undoRate := p.undoRate
	if p.of.kind == undoKind {
		undoRate = 0.03 // or a family might have no end
	}
	if step.verb != verbTry || !chance(p.r, undoRate) {
		return step
	}

	name := fmt.Sprint("undo-", p.of.arguments(p.lap), "-", step.name)
	c := &flowCall{verb: verbUndo, name: name, lap: p.lap, then: step, hasToken: chance(p.r, 0.7)}
	for range pickFrom(p.r, 1, 1, 2) {
		undo := p.job(pickFrom(p.r, "", "", p.newID()), undoKind, pickFrom(p.r, 0, 0, 0, 0, 1))
		undo.undoOf = p.of
		c.undos = append(c.undos, undo)
	}
	return c
}

// branch gives a call other calls for its failure. They end the job, give it up, abort it, or join those of its success.
func (p *flowProgram) branch(c *flowCall) {
	giveUp := &flowCall{verb: verbGiveUp, name: "give up", lap: p.lap}
	end := pickFrom(p.r, nil, giveUp, c.then)
	if p.of.kind != undoKind && chance(p.r, p.abortRate) {
		end = &flowCall{verb: verbAbort, name: "abort", lap: p.lap}
	}
	c.otherwise = p.chain(between(p.r, 1, 2), end)
	c.then = p.chain(between(p.r, 0, 1), c.then)
}

// listCalls returns all that the job's program has.
func (j *flowJob) listCalls() (calls []*flowCall) {
	var visit func(c *flowCall)
	visit = func(c *flowCall) {
		if c != nil && !slices.Contains(calls, c) {
			calls = append(calls, c)
			for _, branch := range c.branches {
				for _, inner := range branch.calls {
					visit(inner)
				}
			}
			visit(c.then)
			visit(c.otherwise)
		}
	}
	for _, first := range j.laps {
		visit(first)
	}
	return calls
}

// arguments returns those of a lap.
func (j *flowJob) arguments(lap int) string { return j.name + strings.Repeat("+", lap) }

// parseArguments reverses that.
func parseArguments(args string) (name string, lap int) {
	return strings.TrimRight(args, "+"), strings.Count(args, "+")
}

// family returns a job, its later rounds, and all their descendants and undos.
func (j *flowJob) family() (jobs []*flowJob) {
	for ; j != nil; j = j.nextRound {
		jobs = append(jobs, j)
		for _, c := range j.calls {
			for _, other := range slices.Concat(c.children, c.undos) {
				jobs = append(jobs, other.family()...)
			}
		}
	}
	return jobs
}

// root returns the first round of the job that the operator has enqueued, and that has this one in its family.
func (j *flowJob) root() *flowJob {
	if above := cmp.Or(j.parent, j.firstRound.undoOf); above != nil {
		return above.root()
	}
	return j.firstRound
}
