//go:build invariants

package queue

import "fmt"

// maxAssertedSpans bounds the time of assertInvariants, which reads whole tables.
const maxAssertedSpans = 512

// assertInvariants panics if the queue breaks an invariant of the package doc.
func (q *Queue) assertInvariants() {
	if err := q.checkInvariants(maxAssertedSpans); err != nil {
		panic(fmt.Sprintf("queue %q: %v", q.name, err))
	}
}
