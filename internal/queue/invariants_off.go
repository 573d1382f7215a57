//go:build !invariants && !sabotage

package queue

// assertInvariants needs the build tag invariants.
func (q *Queue) assertInvariants() {}
