package group

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/wheel"
)

// Limits for classic members. The values are Kafka's defaults.
const (
	// MinSessionTimeout and MaxSessionTimeout bound the session timeout of a remote member (group.min.session.timeout.ms,
	// group.max.session.timeout.ms).
	MinSessionTimeout = 6 * time.Second
	MaxSessionTimeout = 30 * time.Minute
	// newMemberTimeout is how long a remote member may wait in Join for its first generation.
	newMemberTimeout = 5 * time.Minute
)

// Options configures a Coordinator.
type Options struct {
	Store  *meta.Store
	Wheel  *wheel.Wheel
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
}

// Coordinator manages consumer groups. Its methods are safe for concurrent use. Callbacks run with no lock held, on the
// goroutine of the call or timer that triggers them.
type Coordinator struct {
	o       Options
	opening atomic.Bool
	mu      struct {
		sync.Mutex
		groups map[string]*group // groups with members or with unsaved state
		closed bool
	}
}

// New returns a coordinator with the groups in the store. It removes dynamic local members, which ended with their
// process. All other members have their session timeout to come back.
func New(o Options) (*Coordinator, error) {
	c := &Coordinator{o: o}
	c.mu.groups = map[string]*group{}
	c.opening.Store(true)
	defer c.opening.Store(false)
	all, err := o.Store.Groups()
	if err != nil {
		return nil, err
	}
	for name, r := range all {
		if len(r.Members) > 0 || r.Reserved > 0 {
			c.mu.Lock()
			g := c.restore(name, r)
			c.mu.Unlock()
			g.mu.Lock()
			g.evictIfEmpty()
			g.unlock()
		}
	}
	return c, nil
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
		g.mu.Lock()
		if !g.evicted {
			return g, nil
		}
		g.unlock() // evicted since find returned it
	}
}

func (c *Coordinator) find(name string, create bool) (*group, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return nil, kafka.ErrClosed
	}
	if g := c.mu.groups[name]; g != nil || !create {
		return g, nil
	}
	r, _, err := c.o.Store.Group(name)
	if err != nil {
		return nil, err
	}
	return c.restore(name, r), nil
}

// restore builds a group from its stored record and adds it to the map. c.mu is held.
func (c *Coordinator) restore(name string, r meta.Group) *group {
	g := newGroup(c, name)
	g.mu.Lock() // against the timers that load starts
	g.load(r)
	g.mu.Unlock()
	c.mu.groups[name] = g
	return g
}

// evict removes an empty group from the map. g.mu is held.
func (c *Coordinator) evict(g *group) {
	g.evicted = true
	g.timer.cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.groups[g.name] == g {
		delete(c.mu.groups, g.name)
	}
}

// NewMemberID returns a unique member id.
func NewMemberID(prefix string) string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // it never fails
	return prefix + "-" + hex.EncodeToString(b[:])
}

// deadline is a timer that can be extended without touching the wheel. If it fires early, it reschedules itself.
type deadline struct {
	w  *wheel.Wheel
	t  wheel.Timer
	at time.Time // zero: off
}

// init sets the function that runs at the deadline. lock guards the deadline and is held while fn runs.
func (a *deadline) init(w *wheel.Wheel, lock sync.Locker, fn func()) {
	a.w = w
	a.t.Init(func() {
		lock.Lock()
		defer lock.Unlock()
		if a.at.IsZero() {
			return
		}
		if left := time.Until(a.at); left > 0 {
			a.w.Schedule(&a.t, left)
			return
		}
		a.at = time.Time{}
		fn()
	})
}

// set moves the deadline to d from now.
func (a *deadline) set(d time.Duration) {
	earlier := a.at.IsZero() || time.Now().Add(d).Before(a.at)
	a.at = time.Now().Add(d)
	if earlier { // otherwise the pending timer reschedules itself
		a.w.Schedule(&a.t, d)
	}
}

func (a *deadline) cancel() {
	if !a.at.IsZero() {
		a.at = time.Time{}
		a.w.Cancel(&a.t)
	}
}
