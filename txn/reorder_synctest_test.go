package txn

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/testkit"
)

// A message is one of a producer's, of its first transaction, which it commits, or of the second, which it aborts.
type message struct {
	kind string // add, append, offset, end
	txn  int16  // 0, 1
}

var messages = []message{
	{"add", 0}, {"append", 0}, {"offset", 0}, {"end", 0}, {"add", 1}, {"append", 1}, {"offset", 1}, {"end", 1},
}

// A model says what each message is answered, and what becomes of what was accepted.
type model struct {
	keep  bool
	first Producer
	epoch int16 // counted from first
	open  bool
	added bool // it has its partitions
	last  *struct {
		epoch  int16
		commit bool
	}
	n        int            // transactions so far
	values   map[string]int // which one each is of
	outcomes []outcome
	offset   int64 // of the open one, -1 for none
	moved    int64
}

func newModel(p *producer) *model {
	return &model{keep: p.keep, first: p.now, values: map[string]int{}, outcomes: []outcome{open}, offset: -1, moved: -1}
}

// owned is what a message of an epoch is told before anything else.
func (m *model) owned(epoch int16) error {
	switch {
	case epoch == m.epoch:
		return nil
	case m.last != nil && epoch == m.last.epoch && !m.last.commit:
		return kafka.ErrTxnAborted
	}
	return kafka.ErrFenced
}

func (m *model) add(epoch int16) error {
	err := m.owned(epoch)
	m.open = m.open || err == nil
	return err
}

func (m *model) end(epoch int16, commit bool) error {
	if m.last != nil && epoch == m.last.epoch && (epoch != m.epoch || !m.open) {
		switch {
		case m.last.commit == commit:
			return nil
		case commit && epoch != m.epoch:
			return kafka.ErrTxnAborted
		}
		return kafka.ErrInvalidTxnState
	}
	if err := m.owned(epoch); err != nil {
		return err
	}
	if !m.open && (commit || m.keep) {
		return kafka.ErrInvalidTxnState
	}
	m.decide(commit, !m.keep)
	return nil
}

func (m *model) decide(commit, bump bool) {
	if commit && m.offset >= 0 {
		m.moved = m.offset
	}
	m.last = &struct {
		epoch  int16
		commit bool
	}{m.epoch, commit}
	m.outcomes[m.n] = map[bool]outcome{true: committed, false: aborted}[commit]
	m.outcomes = append(m.outcomes, open)
	m.n, m.offset, m.open = m.n+1, -1, false
	m.added = false
	if bump {
		m.epoch++
	}
}

// deliver gives a message to the coordinator, or the logs, and to the model.
func (m *model) deliver(b *fixture, p *producer, x message, n int) {
	b.Helper()
	q := *p
	epoch := x.txn
	if m.keep {
		epoch = 0
	}
	q.now = m.first.later(epoch)
	var got, want error
	switch x.kind {
	case "add":
		got, want = q.add(p0, p1), m.add(epoch)
		m.added = m.added || want == nil
	case "append":
		value := fmt.Sprint("v", n)
		mayBe := m.open && epoch == m.epoch
		for _, at := range []meta.PartitionID{p0, p1} {
			got = b.logs.append(at, q.now, value)
			if !mayBe && got == nil {
				b.Fatalf("%v was appended outside of its transaction", q.now)
			}
			if mayBe {
				testkit.Check(b, got)
			}
		}
		if mayBe {
			m.values[value] = m.n
		}
		return
	case "offset":
		if got, want = q.offset(p.id, p2, int64(n)), m.add(epoch); want == nil {
			m.offset = int64(n)
		}
	case "end":
		var next Producer
		commit := x.txn == 0
		next, got = q.endAs(q.now, commit)
		if want = m.end(epoch, commit); got == nil && next != m.first.later(m.epoch) {
			b.Fatalf("the next is %v", next)
		}
	}
	is(b, got, want)
	d, err := b.c.Describe(p.id)
	testkit.Check(b, err)
	if d.Producer != m.first.later(m.epoch) || (d.State == Ongoing) != m.open {
		b.Fatalf("%v %v, want epoch %d, open %v", d.State, d.Producer, m.epoch, m.open)
	}
}

// sent returns an order in which messages arrive: each is sent when the one before has been answered, and may come
// again at any time after that. wild: they come in any order.
func sent(rng *rand.Rand, wild bool) (order []message) {
	order = append(order, messages...)
	if wild {
		rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		order = order[:1+rng.IntN(len(order))]
	}
	for range rng.IntN(6) {
		i := rng.IntN(len(order))
		j := i + 1 + rng.IntN(len(order)-i)
		x := order[i]
		order = append(order[:j:j], append([]message{x}, order[j:]...)...)
	}
	return order
}

// D4: messages of two transactions come late, twice, and in any order, and time passes between them: whatever is
// accepted is part of the one transaction that it was sent for, and ends with it; the rest is refused. Of a producer
// that keeps its epoch, whatever is accepted is part of the one that is open, and ends with that.
func TestReorderedMessages(t *testing.T) {
	first := testkit.Seed(t)
	bubble(t, func(b *fixture) {
		saw := map[error]int{}
		n := *interleavings
		for s := range uint64(n) {
			rng := rand.New(rand.NewPCG(first, s))
			id := fmt.Sprint("x", s)
			p := []*producer{b.local(id), b.remote(id), b.remote(id).keepingEpoch()}[rng.IntN(3)].mustInit()
			m := newModel(p)
			wild := rng.IntN(2) == 0
			order := sent(rng, wild)
			func() {
				defer func() {
					if t.Failed() {
						t.Logf("interleaving %d, keep %v, local %v: %v", s, p.keep, p.local, order)
					}
				}()
				for n, x := range order {
					if x.kind == "append" && (wild || p.keep) && (!m.added || x.txn != m.epoch && !p.keep) {
						continue // nobody appends before he has been told that he may; of an epoch that stays the log cannot tell
					}
					m.deliver(b, p, x, n)
					if rng.IntN(50) == 0 {
						b.advance(2 * finishAfter)
					}
					if rng.IntN(100) == 0 {
						b.advance(timeout + moment)
						if m.open {
							m.decide(false, true)
						}
					}
				}
				for _, at := range []meta.PartitionID{p0, p1} {
					for v, o := range b.logs.outcomes(at) {
						if want := m.outcomes[m.values[v]]; o != want {
							b.Fatalf("%s is %s, want %s", v, o, want)
						}
					}
				}
				b.wantOffset(id, p2, m.moved)
				saw[m.owned(0)]++
			}()
			p.mustInit() // what is open is no more
			testkit.Check(b, p.leave())
			for _, at := range []meta.PartitionID{p0, p1} {
				b.logs.at(at, func(l *fakeLog) { l.entries, l.durable = nil, 0 })
			}
		}
		if saw[nil] == 0 || saw[kafka.ErrFenced] == 0 || saw[kafka.ErrTxnAborted] == 0 {
			b.Fatal(saw)
		}
	})
}
