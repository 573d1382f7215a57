package memstore

import "sync"

// Moment is a point in a request: before or after it has its effect on the store.
type Moment string

// The moments of a request.
const (
	Before Moment = "before"
	After  Moment = "after"
)

// Pause freezes a view, as if its process had been stopped. From the chosen moment until Resume, no request of the view
// reaches the store, and none returns, even if its context ends. Afterwards each goes on where it was.
type Pause struct {
	n       int
	moment  Moment
	reached chan struct{}
	resumed chan struct{}
	resume  sync.Once

	request Request // at which the view has frozen; set before reached is closed
	frozen  bool    // guarded by View.mu
}

// PauseAt freezes the view at a moment of its n-th request, counted from its first. A view has one pause at a time, so
// resume the previous one first.
func (v *View) PauseAt(n int, moment Moment) *Pause {
	p := &Pause{n: n, moment: moment, reached: make(chan struct{}), resumed: make(chan struct{})}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.pause = p
	return p
}

// Reached returns a channel that is closed when the view has frozen.
func (p *Pause) Reached() <-chan struct{} { return p.reached }

// Request returns the request at which the view has frozen, and whether it has.
func (p *Pause) Request() (Request, bool) {
	select {
	case <-p.reached:
		return p.request, true
	default:
		return Request{}, false
	}
}

// Resume ends the pause, also one that has not begun. It may be called again.
func (p *Pause) Resume() { p.resume.Do(func() { close(p.resumed) }) }

func (v *View) waitWhilePaused(r Request, moment Moment) {
	v.mu.Lock()
	p := v.pause
	if p != nil && !p.frozen && p.n == r.N && p.moment == moment {
		p.frozen = true
		p.request = r
		close(p.reached)
	}
	frozen := p != nil && p.frozen
	v.mu.Unlock()
	if frozen {
		<-p.resumed
	}
}
