package stream

import (
	"sync"

	"github.com/runnelmq/runnel/group"
)

// answers is where the group's answers arrive. It has a lock of its own, which is held for nothing else: the goroutine
// that brings an answer may be another consumer's.
type answers struct {
	sync.Mutex
	attempt int // answers to others come too late
	joined  *group.Joined
	synced  *group.Synced
}

// expect makes the answers those to a new request.
func (a *answers) expect(attempt int) {
	a.Lock()
	defer a.Unlock()
	a.attempt, a.joined, a.synced = attempt, nil, nil
}

// there reports whether the answer that a phase waits for has come.
func (a *answers) there(p phase) bool {
	a.Lock()
	defer a.Unlock()
	return p == phaseJoining && a.joined != nil || p == phaseSyncing && a.synced != nil
}

// get returns what has been answered to the last request, until there is another one.
func (a *answers) get() (*group.Joined, *group.Synced) {
	a.Lock()
	defer a.Unlock()
	return a.joined, a.synced
}

// answered takes an answer of the group, unless it comes too late.
func (c *consumer) answered(attempt int, take func(a *answers)) {
	c.answers.Lock()
	if c.answers.attempt == attempt {
		take(&c.answers)
	}
	c.answers.Unlock()
	c.waiter.Wake()
}

// request begins a new request; c.mu is held.
func (c *consumer) request(p phase) (attempt int) {
	m := &c.mu.member
	m.attempt++
	m.phase = p
	c.answers.expect(m.attempt)
	return m.attempt
}
