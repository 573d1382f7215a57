package replica

import (
	"sync"
	"time"
)

// lease says whether a writer can be sure that no standby has taken over. A standby waits for a whole lease from when it
// sees an increment. The writer counts from when it first sent that, and leaves a fifth for clocks that differ in speed.
type lease struct {
	length time.Duration
	asleep func() time.Duration

	mu struct {
		sync.Mutex
		sent      instant // of the last increment that the store has; zero: none, or the lease has ended for good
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

func (l *lease) now() instant { return instant{time.Now(), l.asleep()} }

// age returns the time since the last increment was sent. ok is false if there is none.
func (l *lease) age() (age time.Duration, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.since(l.mu.sent), !l.mu.sent.at.IsZero()
}

func (l *lease) since(i instant) time.Duration {
	slept := (l.asleep() - i.asleep).Truncate(time.Millisecond) // less is the error of two readings
	return time.Since(i.at) + slept
}

func (l *lease) safeLength() time.Duration { return l.length * 4 / 5 }

func (l *lease) left() time.Duration {
	age, ok := l.age()
	if !ok {
		return 0
	}
	return l.safeLength() - age
}

// renew notes that the store has an increment that was first sent at this instant. The zero instant ends the lease.
func (l *lease) renew(sent instant) {
	l.mu.Lock()
	// A caller may have seen the lease run out before the timer has fired, and now waits for the listener.
	l.mu.hadRunOut = l.mu.hadRunOut || l.since(l.mu.sent) >= l.safeLength()
	l.mu.sent = sent
	l.mu.Unlock()
	l.announce()
}

func (l *lease) listen(listener func(held bool)) {
	l.mu.Lock()
	l.mu.listener = listener
	l.mu.announced = true
	l.mu.Unlock()
	l.announce()
}

// announce tells the listener of a change, and sets the timer for the next.
func (l *lease) announce() {
	l.announcing.Lock()
	defer l.announcing.Unlock()
	left := l.left()
	held := left > 0

	l.mu.Lock()
	listener, changed := l.mu.listener, held != l.mu.announced || l.mu.hadRunOut
	l.mu.hadRunOut = false
	l.mu.announced = held
	if l.mu.timer != nil {
		l.mu.timer.Stop()
	}
	if held && listener != nil {
		l.mu.timer = time.AfterFunc(left, l.announce)
	}
	l.mu.Unlock()

	if changed && listener != nil {
		listener(held)
	}
}
