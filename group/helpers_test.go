package group

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// histories is the number of random histories of a coordinator's members.
func histories() int { return kit.Rounds(40, 1000) }

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	groupName = "g"
	session   = 10 * time.Second // the actors' default
	rebalance = 60 * time.Second
	moment    = time.Millisecond // a tick of the wheel
)

// A fixture is a coordinator in virtual time, over a simulated disk.
type fixture struct {
	*testing.T
	o      Options
	disk   *vfs.Sim
	store  *meta.Store
	c      *Coordinator
	large  int // if not 0, replaces largeGroup
	calls  []interface{ times() int }
	topics fakeTopics       // at first t, with 6 partitions
	grants map[grant]string // see peer.record
}

// bubble runs fn with a fixture. At the end every call has been answered once.
func bubble(t *testing.T, o Options, fn func(b *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := &fixture{T: t, o: o, disk: vfs.NewSim(1), grants: map[grant]string{}}
		b.topics.grow("t", 6)
		b.o.Topics = &b.topics
		b.open()
		defer b.close()
		fn(b)
	})
}

func (b *fixture) open() {
	b.Helper()
	var err error
	b.store, err = meta.Open(meta.Options{FS: b.disk, Dir: "/meta", Create: true})
	kit.Check(b, err)
	o := b.o
	o.Store, o.Wheel, o.Logger = b.store, wheel.New(wheel.Options{}), slog.New(slog.DiscardHandler)
	if o.Now == nil {
		o.Now = func() int64 { return time.Now().UnixMilli() }
	}
	b.c, err = New(o)
	if err != nil {
		b.end()
		b.Fatal(err)
	}
	b.o.Wheel = o.Wheel
	b.c.largeFrom = cmp.Or(b.large, largeGroup)
}

// end stops what open has started.
func (b *fixture) end() {
	b.Helper()
	if b.c != nil {
		b.c.Close()
	}
	b.o.Wheel.Close()
	_ = b.store.Close() // a store that has failed says so
}

func (b *fixture) close() {
	b.Helper()
	b.end()
	synctest.Wait()
	for i, c := range b.calls {
		if n := c.times(); n != 1 {
			b.Errorf("call %d has been answered %d times", i, n)
		}
	}
}

// A stop is a way in which a process ends.
type stop string

const (
	inOrder stop = "in order"
	kill    stop = "kill"
	power   stop = "loss of power"
)

// restart simulates a process restart.
func (b *fixture) restart(how stop) {
	b.Helper()
	synctest.Wait()
	disk := b.disk
	switch how {
	case kill:
		disk = disk.Crash()
	case power:
		disk = disk.Cut(vfs.Cut{})
	}
	b.end()
	b.disk = disk
	b.open()
}

// A call is a Join or a Sync.
type call[T any] struct {
	b    *fixture
	took func(T)
	mu   struct {
		sync.Mutex
		got []T
	}
}

func newCall[T any](b *fixture, took func(T)) *call[T] {
	c := &call[T]{b: b, took: took}
	b.calls = append(b.calls, c)
	return c
}

func (c *call[T]) done(v T) {
	c.mu.Lock()
	c.mu.got = append(c.mu.got, v)
	c.mu.Unlock()
	if c.took != nil {
		c.took(v)
	}
}

func (c *call[T]) times() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.mu.got)
}

// answered reports whether the response has arrived.
func (c *call[T]) answered() bool {
	synctest.Wait()
	return c.times() > 0
}

// answer returns the response, which must have arrived.
func (c *call[T]) answer() (v T) {
	c.b.Helper()
	if !c.answered() {
		c.b.Fatal("no answer")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.got) != 1 {
		c.b.Fatalf("%d answers", len(c.mu.got))
	}
	return c.mu.got[0]
}

// waits requires that no response has arrived.
func (c *call[T]) waits() {
	c.b.Helper()
	if c.answered() {
		c.b.Fatalf("answered: %+v", c.answer())
	}
}

// An actor is a classic member that a test drives.
type actor struct {
	b  *fixture
	r  JoinRequest // MemberID is the one that it has got
	mu struct {
		sync.Mutex
		joined Joined
	}
}

func protocols(names ...string) (ps []Protocol) {
	for _, n := range names {
		ps = append(ps, Protocol{Name: n, Metadata: []byte("says to " + n)})
	}
	return ps
}

// remote returns a classic member.
func (b *fixture) remote(name string) *actor {
	return &actor{b: b, r: JoinRequest{Group: groupName, ClientID: name, Host: "host of " + name,
		ProtocolType:   ConsumerProtocol,
		SessionTimeout: session, RebalanceTimeout: rebalance, Protocols: protocols("range")}}
}

// steady returns a classic member with the longest session, so that a test need not send its heartbeats.
func (b *fixture) steady(name string) *actor {
	a := b.remote(name)
	a.r.SessionTimeout = MaxSessionTimeout
	return a
}

// withInstanceID makes the actor static.
func (a *actor) withInstanceID(instance string) *actor {
	a.r.InstanceID = instance
	return a
}

// nextInstance returns a new instance of a static member.
func (a *actor) nextInstance() *actor {
	next := a.b.remote(a.r.ClientID)
	next.r = a.r
	next.r.MemberID = ""
	return next
}

func (a *actor) join() *call[Joined] {
	c := newCall(a.b, func(j Joined) {
		a.mu.Lock()
		defer a.mu.Unlock()
		if j.Err == nil {
			a.mu.joined = j
		}
	})
	if id := a.b.c.Join(a.r, c.done); id != "" {
		a.r.MemberID = id
	}
	return c
}

// joined is the last answer to a Join that was no error.
func (a *actor) joined() Joined {
	synctest.Wait()
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.joined
}

func (a *actor) identity() Identity {
	return Identity{Group: a.r.Group, MemberID: a.r.MemberID, InstanceID: a.r.InstanceID, Generation: a.joined().Generation}
}

func (a *actor) leads() bool { j := a.joined(); return j.Leader == j.MemberID }

// share is what the leader of a generation gives to a member.
func share(generation int32, memberID string) []byte {
	return append([]byte{byte(generation)}, memberID...)
}

func shares(j Joined) map[string][]byte {
	as := map[string][]byte{}
	for _, m := range j.Members {
		as[m.ID] = share(j.Generation, m.ID)
	}
	return as
}

func (a *actor) sync() *call[Synced] {
	c := newCall[Synced](a.b, nil)
	r := SyncRequest{Identity: a.identity()}
	if a.leads() {
		r.Assignments = shares(a.joined())
	}
	a.b.c.Sync(r, c.done)
	return c
}

func (a *actor) heartbeat() error { return a.b.c.Heartbeat(a.identity()) }
func (a *actor) leave() error     { return a.b.c.Leave(a.r.Group, a.r.MemberID, a.r.InstanceID) }

// fence asks whether the actor may commit; no error means that it could.
func (a *actor) fence() error { return a.b.fence(a.identity()) }

func (b *fixture) fence(id Identity, tps ...kafka.TopicPartition) error {
	b.Helper()
	ran := 0
	err := b.c.Fence(id, tps, func() error { ran++; return nil })
	if ran > 1 || (ran == 1) != (err == nil) {
		b.Fatalf("ran %d times, error %v", ran, err)
	}
	return err
}

// joinAll adds the actors one by one, rejoining the earlier ones each time, until one generation has them all.
func (b *fixture) joinAll(as ...*actor) {
	b.Helper()
	for i := range as {
		calls := []*call[Joined]{as[i].join()}
		for _, a := range as[:i] {
			calls = append(calls, a.join())
		}
		for _, c := range calls {
			kit.Check(b, c.answer().Err)
		}
	}
}

// syncAll syncs the actors of a generation, the leader last.
func (b *fixture) syncAll(as ...*actor) {
	b.Helper()
	var calls []*call[Synced]
	var leader *actor
	for _, a := range as {
		if a.leads() {
			leader = a
		} else {
			calls = append(calls, a.sync())
		}
	}
	if leader != nil {
		calls = append(calls, leader.sync())
	}
	for _, c := range calls {
		kit.Check(b, c.answer().Err)
	}
	b.wantState(Stable, as...)
}

// stable makes a stable group of the actors.
func (b *fixture) stable(as ...*actor) {
	b.Helper()
	b.joinAll(as...)
	b.syncAll(as...)
}

func (b *fixture) describe() Description {
	b.Helper()
	synctest.Wait()
	return kit.Must(b.c.Describe(groupName))(b)
}

// wantState requires a state and a set of members.
func (b *fixture) wantState(s State, as ...*actor) {
	b.Helper()
	d := b.describe()
	var got, want []string
	for _, m := range d.Members {
		got = append(got, m.ID)
	}
	for _, a := range as {
		want = append(want, a.r.MemberID)
	}
	slices.Sort(got)
	slices.Sort(want)
	if d.State != s || !slices.Equal(got, want) {
		b.Fatalf("%v %q, want %v %q", d.State, got, s, want)
	}
}

// has reports whether a member is in the group.
func (b *fixture) has(a *actor) bool {
	b.Helper()
	for _, m := range b.describe().Members {
		if m.ID == a.r.MemberID {
			return true
		}
	}
	return false
}

// wantAfter requires that something becomes true when d has passed, and not a tick before.
func (b *fixture) wantAfter(d time.Duration, what string, is func() bool) {
	b.Helper()
	kit.Advance(d - moment)
	if is() {
		b.Fatalf("%s: not later than %v", what, d-moment)
	}
	kit.Advance(moment)
	if !is() {
		b.Fatalf("%s: not after %v", what, d)
	}
}
