package group

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// mixedHistories is the number of random histories of a group with all kinds of members.
func mixedHistories() int { return kit.Rounds(4, 200) }

// At most one member reads or may commit in a partition, and no epoch gives it to two, whatever kinds of members share
// the group. They lose responses, revoke slowly, fall silent and come back as another kind, while topics change, the
// store fails and the power is cut. Once all behave, the group converges, and then it writes nothing (E1, E2, E6).
func TestMixedGroupAsAModel(t *testing.T) {
	start := kit.Seed(t)
	counts := map[string]int{}
	for s := start; s < start+uint64(mixedHistories()) && !t.Failed(); s++ {
		bubble(t, Options{}, func(b *fixture) {
			if s%2 == 0 { // half of the groups postpone targets and amend their stored state
				b.large, b.c.largeFrom = 2, 2
			}
			h := &mixedHistory{fixture: b, r: rand.New(rand.NewPCG(s, 9)), counts: counts, silent: map[*peer]time.Time{}}
			defer func() {
				if b.Failed() {
					b.Logf("seed %d:\n%s", s, strings.Join(h.trace[max(0, len(h.trace)-60):], "\n"))
				}
			}()
			h.run()
		})
	}
	t.Log(counts)
	for _, what := range []string{
		"upgrade from Stable", "upgrade from PreparingRebalance", "upgrade from CompletingRebalance", "downgrade",
		"restart", "commit", "request during Assign", errLost.Error(), errMetaFailed.Error(),
	} {
		if mixedHistories() >= 200 && counts[what] == 0 && !t.Failed() {
			t.Errorf("never happened: %s", what)
		}
	}
}

// A mixedHistory is a sequential run of peers in one group.
type mixedHistory struct {
	*fixture
	r       *rand.Rand
	styles  []style // of new peers
	peers   []*peer
	calling []*peer // inside a request
	silent  map[*peer]time.Time
	failing bool // the disk
	calm    bool // all peers behave
	last    Description
	trace   []string
	counts  map[string]int
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func (h *mixedHistory) note(format string, args ...any) {
	h.trace = append(h.trace, time.Now().Format("04:05.000 ")+fmt.Sprintf(format, args...))
}

func (h *mixedHistory) run() {
	h.topics.grow("u", 3)
	h.styles = pick(h.r, styles, styles, styles[:1], styles[:2], slices.Concat(styles, slices.Repeat(styles[2:], 2)))
	for i := range 2 + h.r.IntN(4) {
		p := h.peer(fmt.Sprint("p", i), local)
		if h.r.IntN(3) == 0 {
			p.static()
		}
		h.configure(p)
		h.peers = append(h.peers, p)
	}
	for range 3 {
		h.calm = false
		for range 200 {
			h.step(pick(h.r, h.peers...))
			h.check()
		}
		h.converge()
	}
	h.checkIdle()
}

// configure draws the settings of a new process.
func (h *mixedHistory) configure(p *peer) {
	p.style, p.vote = pick(h.r, h.styles...), pick(h.r, "", "uniform", "range")
	p.assignors = []Assignor{CooperativeSticky(), Range(), customAssignor{before: h.duringAssign}}
	i := pick(h.r, 0, 0, 1, 2)
	p.assignors[0], p.assignors[i] = p.assignors[i], p.assignors[0]
	p.regexp = ""
	h.note("%s is %s, instance %q", p.name, p.style, p.instance)
}

func (h *mixedHistory) duringAssign() {
	for !h.calm && h.r.IntN(2) == 0 {
		if p := pick(h.r, h.peers...); !slices.Contains(h.calling, p) {
			h.counts["request during Assign"]++
			h.act(p)
		}
	}
}

func (h *mixedHistory) step(p *peer) {
	switch n := h.r.IntN(200); {
	case h.failing && n < 20:
		h.repair()
	case n < 170:
		h.act(p)
	case n < 192:
		kit.Advance(pick(h.r, busyAfter/2, busyAfter, time.Second, time.Second))
	case n < 193:
		h.stall(p)
	case n < 195:
		p.work()
		h.silent[p] = time.Now().Add(pick(h.r, session/2, 2*session))
	case n < 197:
		h.changeTopic(pick(h.r, "t", "u"))
	case n < 198:
		h.note("an operator removes %s: %v", p.name, h.c.Leave(groupName, p.id, ""))
	case n < 199:
		h.failDisk()
	default:
		h.restartProcess()
	}
}

func (h *mixedHistory) act(p *peer) {
	switch n := h.r.IntN(100); {
	case time.Now().Before(h.silent[p]):
	case n < 65:
		h.request(p, "polls", p.poll)
	case n < 80:
		h.request(p, "revokes nothing", p.send)
	case n < 86:
		p.deaf = p.style != local
		h.request(p, "polls", p.poll)
		p.deaf = false
	case n < 93 && p.style == local:
		p.work()
		h.giveUp(p)
		if len(p.reads) > 0 {
			tp := pick(h.r, p.reads...)
			p.inHand.Store(&tp)
		}
	case n < 93:
	case n < 95:
		p.topics = pick(h.r, []string{"t"}, []string{"u"}, []string{"t", "u"})
		if p.style == remote {
			p.regexp = pick(h.r, "", "u.*")
		}
		p.due.Store(true)
		h.note("%s subscribes to %v %q", p.name, p.topics, p.regexp)
	case n < 99 || p.style == local:
		p.close()
		h.configure(p)
	default:
		h.note("%s is killed", p.name)
		p.reset()
		h.configure(p)
	}
}

// giveUp releases one partition between two polls.
func (h *mixedHistory) giveUp(p *peer) {
	if tps := h.c.GiveUp(p.identity(), nil); len(tps) > 0 && slices.Contains(p.reads, tps[0]) {
		h.note("%s gives up %s", p.name, tps[0])
		p.reads = slices.DeleteFunc(p.reads, func(tp kafka.TopicPartition) bool { return tp == tps[0] })
		h.c.GiveUp(p.identity(), tps[:1])
	}
}

// request runs a request, and fails on an error that no peer deserves.
func (h *mixedHistory) request(p *peer, what string, fn func() error) {
	h.calling = append(h.calling, p)
	epoch, reads := p.epoch, slices.Clone(p.reads)
	err := fn()
	h.calling = h.calling[:len(h.calling)-1]
	if err != nil || epoch != p.epoch || !slices.Equal(reads, p.reads) {
		h.note("%s %s: epoch %d, reads %v of %v, error %v", p.name, what, p.epoch, p.reads, p.assigned, err)
	}
	for _, expected := range []error{
		nil, errLost, errMetaFailed, errClosed, unknown, fenced, illegal, again, kafka.ErrMemberIDRequired,
		kafka.ErrUnreleasedInstance,
	} {
		if errors.Is(err, expected) {
			h.counts[fmt.Sprint(expected)]++
			return
		}
	}
	h.Errorf("%s: %v", p.name, err)
}

// stall lets a rebalance timeout pass, in which one peer sends only heartbeats.
func (h *mixedHistory) stall(stuck *peer) {
	h.note("%s stalls", stuck.name)
	h.repeatFor(rebalance+session, func() {
		for _, p := range h.peers {
			h.check()
			if p != stuck {
				h.request(p, "polls", p.poll)
			} else if p.style.isClassic() {
				h.request(p, "beats", func() error { return h.c.Heartbeat(p.identity()) })
			} else {
				h.request(p, "revokes nothing", p.send)
			}
		}
		h.check()
	})
}

func (h *mixedHistory) changeTopic(name string) {
	n := h.r.IntN(4)
	h.note("topic %s: deleted %v, grows %v", name, n < 2, n > 0)
	if n < 2 {
		h.topics.delete(name)
	}
	if n > 0 {
		h.topics.grow(name, 1+h.r.Int32N(4))
	}
	for _, p := range h.peers {
		p.stopReading(func(tp kafka.TopicPartition) bool { return n < 2 && tp.Topic == name })
		if p.style != remote { // these watch the topics themselves
			p.due.Store(true)
		}
	}
}

// failDisk makes the next save fail. If only syncs fail, it may still take effect.
func (h *mixedHistory) failDisk() {
	h.note("the disk fails")
	h.failing = true
	writes := h.r.IntN(2) == 0
	h.disk.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpSync || writes && op.Kind == vfs.OpWrite {
			return syscall.EIO
		}
		return nil
	})
}

func (h *mixedHistory) repair() {
	h.note("the disk works")
	h.failing = false
	h.disk.Inject(nil)
	synctest.Wait() // the failure of a compaction may not have reached the store yet
	if h.store.Err() != nil {
		h.repairStore()
	}
}

func (h *mixedHistory) restartProcess() {
	how := pick(h.r, inOrder, kill, power, power)
	h.note("%s", how)
	h.counts["restart"]++
	h.failing, h.last = false, Description{}
	h.disk.Inject(nil)
	h.restart(how)
	for _, p := range h.peers {
		if p.style == local {
			p.reset()
		}
	}
}

// checkSubscribers compares the index of subscribers with the members' subscriptions.
func (h *mixedHistory) checkSubscribers(d Description) {
	want := map[string]map[string]int{}
	for _, m := range d.Members {
		subscription, _ := ParseSubscription(m.Metadata)
		for _, topic := range subscription.Topics {
			want[topic] = map[string]int{groupName: want[topic][groupName] + 1}
		}
	}
	h.c.subscribers.mu.Lock()
	defer h.c.subscribers.mu.Unlock()
	kit.Eq(h, "subscribers", h.c.subscribers.members, want)
}

// check delivers responses, and checks the readers of all partitions and the committers of one.
func (h *mixedHistory) check() {
	if h.Failed() {
		h.FailNow()
	}
	d, err := h.c.Describe(groupName)
	if err != nil {
		kit.Is(h, err, errMetaFailed)
	}
	h.noteChange(d)
	if err == nil {
		h.checkSubscribers(d)
	}
	for _, p := range h.peers {
		if len(p.waits) > 0 {
			h.request(p, "receives", p.receive)
		}
		// The classic protocol relies on the poll timeout to stop a static member that misses a generation.
		if p.style.isClassic() && p.instance != "" && !d.Incremental && p.entered.Load() < d.Generation {
			p.stopReading(func(kafka.TopicPartition) bool { return true })
		}
	}
	readers := h.readers(d, h.peers)
	if d.Incremental {
		tp := kafka.TopicPartition{Topic: pick(h.r, "t", "u"), Partition: h.r.Int32N(4)}
		h.checkCommits(d, tp, readers[tp])
	}
}

func (h *mixedHistory) noteChange(d Description) {
	was := h.last
	h.last = d
	if d.State != was.State || d.Generation != was.Generation || d.Incremental != was.Incremental {
		h.note("  %v in %d with %d members, incremental %v", d.State, d.Generation, len(d.Members), d.Incremental)
	}
	switch {
	case len(was.Members) == 0 || d.Incremental == was.Incremental:
	case d.Incremental:
		h.counts["upgrade from "+was.State.String()]++
	default:
		h.counts["downgrade"]++
	}
}

func (h *mixedHistory) checkCommits(d Description, tp kafka.TopicPartition, reader *peer) {
	// External members may commit in a partition that the group has no use for.
	used := slices.ContainsFunc(d.Members, func(m MemberDescription) bool { return slices.Contains(m.Target, tp) })
	owner := reader
	for _, p := range h.peers {
		switch err := h.c.Fence(p.identity(), []kafka.TopicPartition{tp}, func() error { return nil }); {
		case err != nil && p == reader && !p.style.isClassic():
			h.Fatalf("%s reads %s and cannot commit: %v", p.name, tp, err)
		case err != nil:
		case owner != nil && owner != p:
			h.Fatalf("E1: %s may commit in %s, which %s has", p.name, tp, owner.name)
		case used:
			h.counts["commit"]++
			owner = p
		}
	}
}

// converge lets all peers behave until the group has settled. Dead members may take a session to go, and another one if
// they were waiting in Join.
func (h *mixedHistory) converge() {
	h.repair()
	h.calm = true
	for round, good := 0, 0; good < 3; round++ {
		for _, p := range h.peers {
			h.request(p, "polls", p.poll)
			h.check()
			if round%20 == 19 && p.id == h.last.Leader { // a restarted static member may owe the group a rebalance
				p.due.Store(true)
			}
		}
		good++
		if !h.isSettled() {
			good = 0
		}
		if round > 100 {
			h.Fatalf("E6: the group does not converge: %+v", h.last)
		}
		kit.Advance(time.Second / 2)
		h.check()
	}
}

// isSettled reports whether the peers are the members, under the right protocol, and read all that they subscribe to.
func (h *mixedHistory) isSettled() bool {
	d, incremental, topics, unread := h.last, false, map[string]bool{}, 0
	for _, p := range h.peers {
		own := toSet(p.topics)
		if p.regexp != "" {
			own["u"] = true
		}
		if !p.isIn(d) || p.due.Load() || slices.ContainsFunc(p.reads, func(tp kafka.TopicPartition) bool {
			return !own[tp.Topic]
		}) {
			return false
		}
		for name := range own {
			topics[name] = true
		}
		unread -= len(p.reads)
		incremental = incremental || !p.style.isClassic()
	}
	for name := range topics {
		t, _ := h.topics.Topic(name)
		unread += int(t.Partitions)
	}
	return unread == 0 && d.State == Stable && len(d.Members) == len(h.peers) && d.Incremental == incremental
}

// checkIdle requires that a settled group stays as it is, without a write and with no timer but the sessions.
func (h *mixedHistory) checkIdle() {
	var writes atomic.Int32
	h.disk.OnOp(func(op vfs.Op) {
		if op.Kind == vfs.OpWrite {
			writes.Add(1)
		}
	})
	generation := h.last.Generation
	h.repeatFor(rebalance+session, func() {
		for _, p := range h.peers {
			if p.style == remote {
				p.due.Store(true)
			}
			kit.Check(h, p.poll())
		}
	})
	h.check()
	if !h.isSettled() || h.last.Generation != generation || writes.Load() > 0 {
		h.Fatalf("%d writes since generation %d: %+v", writes.Load(), generation, h.last)
	}
	g := kit.Must(h.c.lockGroup(groupName, false))(h)
	defer g.unlock()
	if g.phaseTimer.isSet() || g.orphanTimer.isSet() {
		h.Fatal("a timer is left")
	}
}
