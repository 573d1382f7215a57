//go:build !invariants && !sabotage

package queue

// assertInvariants does nothing in this build. The build tag invariants turns the checks on.
func (q *Queue) assertInvariants() {}
