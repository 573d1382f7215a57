package ledger

import "time"

// sleepCount is how much of the host's sleep a queue has counted.
type sleepCount struct {
	lead   int64 // of the wall clock over Clock.Elapsed at the last look, in ms
	asleep time.Duration
}

// countSleep advances the steady clocks by the time for which the host has slept, so that a snooze or a backoff counts that time. Asking
// the host takes system calls, so it asks only once the wall clock has moved against the monotonic one.
func (q *Queue) countSleep() {
	lead := q.Now.Wall - q.Now.Elapsed
	if max(lead-q.sleep.lead, q.sleep.lead-lead) < time.Second.Milliseconds() {
		return
	}
	q.sleep.lead = lead
	slept := (q.Clock.Asleep() - q.sleep.asleep).Truncate(time.Millisecond)
	if slept <= 0 { // readings differ a little even without sleep
		return
	}
	q.sleep.asleep += slept
	for _, p := range q.Partitions() {
		p.SteadyShift += slept.Milliseconds()
	}
}
