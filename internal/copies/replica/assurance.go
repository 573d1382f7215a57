package replica

import (
	"sync"
	"time"
)

// assurance tracks whether a writer can be sure that no standby has taken over. A standby waits for an increment's whole lease,
// counted from when it sees the increment. The writer counts from when it first sent the increment, and leaves a fifth of the
// lease for clocks that differ in speed.
type assurance struct {
	asleep func() time.Duration

	mu struct {
		sync.Mutex
		sent      instant       // of the last increment that the object store has; zero: none, or the assurance has ended for good
		lease     time.Duration // of that increment
		timer     *time.Timer
		listener  func(held bool)
		announced bool // what the listener has heard last
		hadRunOut bool // since then
	}
	announcing sync.Mutex // keeps the listener's calls in order; taken before mu
}

// instant is a reading of the monotonic clock, which may stand still while the machine sleeps.
type instant struct {
	at     time.Time
	asleep time.Duration
}

func (a *assurance) now() instant { return instant{time.Now(), a.asleep()} }

// age returns the time since the last increment was sent. ok is false if there is none.
func (a *assurance) age() (age time.Duration, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.since(a.mu.sent), !a.mu.sent.at.IsZero()
}

func (a *assurance) since(i instant) time.Duration {
	slept := (a.asleep() - i.asleep).Truncate(time.Millisecond) // less is the error of two readings
	return time.Since(i.at) + slept
}

func (a *assurance) left() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.leftLocked()
}

func (a *assurance) leftLocked() time.Duration {
	if a.mu.sent.at.IsZero() {
		return 0
	}
	return a.mu.lease*4/5 - a.since(a.mu.sent)
}

// renew notes that the object store has an increment that was first sent at this instant.
func (a *assurance) renew(sent instant, lease time.Duration) {
	a.mu.Lock()
	// A caller may have seen the assurance run out before the timer has fired, and now waits for the listener.
	a.mu.hadRunOut = a.mu.hadRunOut || a.leftLocked() <= 0
	a.mu.sent = sent
	a.mu.lease = lease
	a.mu.Unlock()
	a.announce()
}

func (a *assurance) end() { a.renew(instant{}, 0) }

func (a *assurance) listen(listener func(held bool)) {
	a.mu.Lock()
	a.mu.listener = listener
	a.mu.announced = true
	a.mu.Unlock()
	a.announce()
}

// announce tells the listener of a change, and sets the timer for the next.
func (a *assurance) announce() {
	a.announcing.Lock()
	defer a.announcing.Unlock()
	left := a.left()
	held := left > 0

	a.mu.Lock()
	listener, changed := a.mu.listener, held != a.mu.announced || a.mu.hadRunOut
	a.mu.hadRunOut = false
	a.mu.announced = held
	if a.mu.timer != nil {
		a.mu.timer.Stop()
	}
	if held && listener != nil {
		a.mu.timer = time.AfterFunc(left, a.announce)
	}
	a.mu.Unlock()

	if changed && listener != nil {
		listener(held)
	}
}
