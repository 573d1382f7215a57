package status

import (
	"context"

	"github.com/runnelmq/runnel/stream"
)

// Duty is what an instance does for a state.
type Duty int

const (
	None   Duty = iota // it keeps no copy
	Follow             // it keeps a copy up to date
	Own                // it calls the handlers, and writes
)

// Role is a duty for as long as it lasts. A plain processor has none, since it always keeps a copy. The fields do not change once a
// Monitor shows the role.
type Role struct {
	Duty       Duty
	Membership Membership // with Own
	Resign     func()     // ends Own until the group confirms it

	ctx context.Context
	end context.CancelFunc
}

// Membership is what an owner needs of its group.
type Membership struct {
	Consumer stream.Consumer
	// Assigned is signalled each time that the owner gets partitions.
	Assigned chan struct{}
}

// NewMembership returns the membership of a consumer that has no partitions yet.
func NewMembership(consumer stream.Consumer) Membership {
	return Membership{Consumer: consumer, Assigned: make(chan struct{}, 1)}
}

// NewRole returns a role that lasts until End is called.
func NewRole(duty Duty) *Role {
	r := &Role{Duty: duty}
	r.ctx, r.end = context.WithCancel(context.Background())
	return r
}

// Context returns a context that ends with the role.
func (r *Role) Context() context.Context { return r.ctx }

// End ends the role. The calls that run in it are repeated in the next.
func (r *Role) End() { r.end() }

// HasEnded reports whether End has been called.
func (r *Role) HasEnded() bool { return r.ctx.Err() != nil }
