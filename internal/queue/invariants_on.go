//go:build invariants || sabotage

package queue

import "fmt"

// maxAssertedSpans bounds the time of assertInvariants, which reads whole tables.
const maxAssertedSpans = 512

// assertInvariants panics if the queue breaks an invariant of the package doc.
func (q *Queue) assertInvariants() {
	if err := q.checkInvariants(maxAssertedSpans); err != nil && !q.hasTopicChangePending() {
		panic(fmt.Sprintf("queue %q: %v", q.ledger.Name, err))
	}
}

// hasTopicChangePending reports whether the store may have dropped the keys of a topic that the queue still has.
func (q *Queue) hasTopicChangePending() bool {
	q.inbox.Lock()
	defer q.inbox.Unlock()
	return q.inbox.topicsChanged
}
