package group

import (
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// customPeer returns a local peer with its own assignor. The next Assign calls the function that is sent to next.
func (b *fixture) customPeer(name string) (p *peer, next chan func()) {
	p, next = b.peer(name, local), make(chan func(), 1)
	p.assignors = []Assignor{customAssignor{before: func() {
		if len(next) > 0 {
			(<-next)()
		}
	}}}
	return p, next
}

// A request that a slow assignor has delayed does not release partitions that a later request has got (E1).
func TestRequestOvertakenDuringAssign(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		l, next := b.customPeer("l")
		r, z := b.peer("r", remote), b.peer("z", local)
		z.assignors = l.assignors
		b.pollAll(l)
		b.pollAll(r)
		b.pollAll(l) // r's partitions are free
		next <- func() {
			b.pollAll(r, z)
			b.wantReads(map[*peer]int{r: 3})
		}
		late := r.request()
		late.Rebalance = true
		_, _ = b.c.ConsumerHeartbeat(late)
		b.pollAll(z)
		b.wantReads(map[*peer]int{r: 3, z: 0})
		b.pollAll(l, r, z)
		b.wantReads(map[*peer]int{l: 2, r: 2, z: 2})
	})
}

// An assignor that hangs in an external member's request stops holding up the group when its own member leaves. Its late
// result changes nothing, even if the group is classic by then (E6).
func TestAssignorOutlivesItsMember(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		l, next := b.customPeer("l")
		c := b.peer("c", eager)
		b.pollAll(l, c)
		var before Description
		next <- func() {
			l.close()
			b.pollAll(c)
			before = b.describe()
		}
		b.topics.grow("t", 1)
		_ = b.c.Heartbeat(c.identity())
		b.wantReads(map[*peer]int{c: 7})
		if d := b.describe(); before.Incremental || d.State != Stable || d.Protocol != before.Protocol {
			b.Fatalf("%+v\nwas %+v", d, before)
		}
	})
}

// A join that is fenced while it runs the assignor leaves the next instance alone (E2).
func TestInstanceReplacedDuringAssign(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		s, next := b.customPeer("s")
		r := s.static().request()
		r.MemberID = ""
		next <- func() { b.pollAll(s) }
		_, err := b.c.ConsumerHeartbeat(r)
		kit.Is(b, err, fenced)
		kit.Is(b, b.fence(s.identity(), s.reads[0]), nil)
	})
}

// A static member that gets a new id while another member runs the assignor still gets its share (E6).
func TestMemberRenamedDuringAssign(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		s, _ := b.customPeer("s")
		n, next := b.customPeer("n")
		b.pollAll(s.static())
		next <- func() {
			s.close()
			b.pollAll(s)
		}
		b.pollAll(n, s)
		b.wantReads(map[*peer]int{s: 3, n: 3})
	})
}

// If an assignor panics or ends its goroutine, another member computes the target (E6).
func TestAssignorDoesNotReturn(t *testing.T) {
	for _, end := range []func(){func() { panic("broken") }, runtime.Goexit} {
		bubble(t, Options{}, func(b *fixture) {
			a, _ := b.customPeer("a")
			n, next := b.customPeer("n")
			b.pollAll(a)
			next <- end
			go func() { kit.Is(b, n.poll(), kafka.ErrInconsistentProtocol) }()
			synctest.Wait()
			b.pollAll(a)
			b.wantReads(map[*peer]int{a: 3})
		})
	}
}
