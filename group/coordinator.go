package group

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Limits for classic members. The values are Kafka's defaults.
const (
	// MinSessionTimeout and MaxSessionTimeout bound the session timeout of an external member (group.min.session.timeout.ms,
	// group.max.session.timeout.ms).
	MinSessionTimeout = 6 * time.Second
	MaxSessionTimeout = 30 * time.Minute
	// newMemberTimeout is how long an external member may wait in Join for its first generation.
	newMemberTimeout = 5 * time.Minute
)

// Options configures a Coordinator.
type Options struct {
	Store  *meta.Store
	Wheel  *wheel.Wheel
	Disk   *diskwatch.Watch // no member times out for its silences; it may be nil
	Logger *slog.Logger
	// Now is the wall clock in ms.
	Now    func() int64
	Topics Topics
	// InitialDelay is how long a classic group's first rebalance waits for more members
	// (group.initial.rebalance.delay.ms).
	InitialDelay time.Duration
	// MaxSize limits the members of a group; 0 means no limit (group.max.size).
	MaxSize int
	// CheckName, if set, is called with the group locked before a join, and before a commit without a member. Its error
	// refuses them.
	CheckName func(group string) error
	// LeaderEpoch, if set, returns the engine's leader epoch, for JoinedIn.
	LeaderEpoch func() int32
}

// Coordinator manages consumer groups. Its methods are safe for concurrent use. Callbacks run with no lock held, on the
// goroutine of the call or timer that triggers them.
type Coordinator struct {
	*registry
	ctx context.Context // see WithContext
}

// registry holds the groups of a coordinator. All views that WithContext returns share it.
type registry struct {
	options     Options
	largeFrom   int         // largeGroup, except in tests
	opening     atomic.Bool // set while New loads the groups
	subscribers subscriberIndex
	mu          struct {
		sync.Mutex
		groups map[string]*group // groups with members or with unsaved state
		closed bool
	}
}

// New returns a coordinator with the groups in the store. It removes dynamic local members, which ended with their
// process. All other members, static local ones included, have their session timeout to come back.
func New(options Options) (*Coordinator, error) {
	if options.LeaderEpoch == nil {
		options.LeaderEpoch = func() int32 { return 0 }
	}

	c := &Coordinator{registry: &registry{options: options, largeFrom: largeGroup}, ctx: context.Background()}
	c.mu.groups = map[string]*group{}
	c.subscribers.members = map[string]map[string]int{}
	c.opening.Store(true)
	defer c.opening.Store(false)

	groups, err := options.Store.Groups()
	if err != nil {
		return nil, err
	}
	for name, stored := range groups {
		// A group with reserved epochs had dynamic local members. Loading it records that they are gone.
		if len(stored.Members) > 0 || stored.Reserved > 0 {
			c.mu.Lock()
			g := c.restore(name, stored)
			c.mu.Unlock()
			g.mu.Lock()
			g.evictIfEmpty()
			g.unlock()
		}
	}
	return c, nil
}

// WithContext returns a view of the coordinator whose calls stop waiting for their group when ctx ends. Such a call has
// no effect, and fails with ctx's error.
func (c *Coordinator) WithContext(ctx context.Context) *Coordinator {
	return &Coordinator{registry: c.registry, ctx: ctx}
}

// Close stops the coordinator. Waiting and later calls get kafka.ErrClosed.
func (c *Coordinator) Close() {
	c.mu.Lock()
	c.mu.closed = true
	groups := c.mu.groups
	c.mu.groups = nil
	c.mu.Unlock()

	for _, g := range groups {
		g.mu.Lock()
		g.close()
		g.unlock()
	}
}

// lockGroup returns a locked group; the caller must call unlock. If the group is not in memory, lockGroup loads or
// creates it when create is set, and otherwise returns nil, nil.
func (c *Coordinator) lockGroup(name string, create bool) (*group, error) {
	if name == "" {
		return nil, fmt.Errorf("%w: the name is empty", kafka.ErrInvalidGroup)
	}
	for {
		g, err := c.find(name, create)
		if g == nil || err != nil {
			return nil, err
		}
		if err := g.mu.LockWithin(c.ctx); err != nil {
			return nil, err
		}
		if !g.evicted {
			return g, nil
		}
		g.unlock() // evicted since find returned it
	}
}

// find returns a group as lockGroup does, but does not lock it. The group may be evicted by the time the caller has locked it.
func (r *registry) find(name string, create bool) (*group, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed {
		return nil, kafka.ErrClosed
	}
	if g := r.mu.groups[name]; g != nil || !create {
		return g, nil
	}

	stored, _, err := r.options.Store.Group(name)
	if err != nil {
		return nil, err
	}
	return r.restore(name, stored), nil
}

// restore builds a group from its stored record and adds it to the map. r.mu is held.
func (r *registry) restore(name string, stored meta.Group) *group {
	g := newGroup(r, name)
	g.mu.Lock() // keeps out the timers that load starts
	g.load(stored)
	g.mu.Unlock()
	r.mu.groups[name] = g
	return g
}

// evict removes an empty group from the map. g.mu is held.
func (r *registry) evict(g *group) {
	g.evicted = true
	g.phaseTimer.cancel()

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.groups[g.name] == g {
		delete(r.mu.groups, g.name)
	}
}

// NewMemberID returns a unique member id.
func NewMemberID(prefix string) string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // it never fails
	return prefix + "-" + hex.EncodeToString(b[:])
}

// deadline is a timer that can be extended without touching the wheel. If it fires early, it reschedules itself. It does not count the
// time for which the disk is silent.
type deadline struct {
	options *Options
	timer   wheel.Timer
	since   diskwatch.Span // zero: off
	delay   time.Duration
}

// init sets the function that runs at the deadline. lock guards the deadline and is held while fn runs.
func (d *deadline) init(o *Options, lock sync.Locker, fn func()) {
	d.options = o
	d.timer.Init(func() {
		lock.Lock()
		defer lock.Unlock()
		if !d.isSet() {
			return
		}
		if left := d.left(); left > 0 {
			o.Wheel.Schedule(&d.timer, left)
			return
		}
		d.since = diskwatch.Span{}
		fn()
	})
}

// isSet reports whether the deadline is running.
func (d *deadline) isSet() bool { return !d.since.Began.IsZero() }

// left returns the time until a running deadline.
func (d *deadline) left() time.Duration { return d.since.Left(d.delay) }

// set moves the deadline to delay from now.
func (d *deadline) set(delay time.Duration) {
	earlier := !d.isSet() || delay < d.left()
	d.since, d.delay = d.options.Disk.Span(time.Now()), delay
	if earlier { // otherwise the pending timer reschedules itself
		d.options.Wheel.Schedule(&d.timer, delay)
	}
}

func (d *deadline) cancel() {
	if d.isSet() {
		d.since = diskwatch.Span{}
		d.options.Wheel.Cancel(&d.timer)
	}
}
