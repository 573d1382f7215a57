package txn

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A message is a request of a producer's first transaction, which commits, or of its second, which aborts.
type message struct {
	kind string // add, append, offset, end
	txn  int16  // 0, 1
}

var messages = []message{
	{"add", 0}, {"append", 0}, {"offset", 0}, {"end", 0}, {"add", 1}, {"append", 1}, {"offset", 1}, {"end", 1},
}

// A model predicts the response to each message and the outcome of accepted ones.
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

// owned models the epoch check that each message passes first.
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
				kit.Check(b, got)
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
		want = m.end(epoch, commit)
		if got == nil && next != m.first.later(m.epoch) {
			b.Fatalf("the next is %v", next)
		}
	}
	kit.Is(b, got, want)
	d := kit.Must(b.c.Describe(p.id))(b)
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

// Late, repeated and reordered messages of two transactions are either refused or become part of the transaction that
// they were sent for. If the producer keeps its epoch, they become part of the open one (D4).
func TestReorderedMessages(t *testing.T) {
	first := kit.Seed(t)
	bubble(t, func(b *fixture) {
		saw := map[error]int{}
		n := interleavings()
		for s := range uint64(n) {
			rng := rand.New(rand.NewPCG(first, s))
			id := fmt.Sprint("x", s)
			p := []*producer{b.local(id), b.external(id), b.external(id).keepingEpoch()}[rng.IntN(3)].mustInit()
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
						continue // a producer appends only after its partition was added; the log cannot check that if the epoch stays
					}
					m.deliver(b, p, x, n)
					if rng.IntN(50) == 0 {
						kit.Advance(2 * finishAfter)
					}
					if rng.IntN(100) == 0 {
						kit.Advance(timeout + moment)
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
			kit.Check(b, p.leave())
			for _, at := range []meta.PartitionID{p0, p1} {
				b.logs.at(at, func(l *fakeLog) { l.entries, l.durable = nil, 0 })
			}
		}
		if saw[nil] == 0 || saw[kafka.ErrFenced] == 0 || saw[kafka.ErrTxnAborted] == 0 {
			b.Fatal(saw)
		}
	})
}

// A crowd is many concurrent instances of a few ids.
type crowd struct {
	*fixture
	mu   sync.Mutex
	told map[string]outcome
	had  map[Producer]bool
}

// work repeatedly starts an instance and runs it until it is fenced.
func (c *crowd) work(p *producer, rng *rand.Rand, rounds int) {
	for n := range rounds {
		if p.now == (Producer{}) || rng.IntN(10) == 0 {
			p.now = Producer{}
			if err := p.init(); err != nil {
				c.may(err, kafka.ErrConcurrentTxns)
				c.rest(rng)
				continue
			}
			c.mu.Lock()
			if c.had[p.now] {
				c.Errorf("%v was handed out twice", p.now)
			}
			c.had[p.now] = true
			c.mu.Unlock()
		}
		value := fmt.Sprintf("%s/%p/%d", p.id, p, n)
		prod := p.now
		err := p.write(value, part(rng.Int32N(3)), part(rng.Int32N(3)))
		if err == nil && rng.IntN(2) == 0 {
			err = p.offset("g", part(rng.Int32N(3)), int64(n))
		}
		if rng.IntN(4) == 0 {
			c.rest(rng)
		}
		commit := rng.IntN(4) > 0
		if err == nil {
			err = p.end(commit)
			for i := 0; errors.Is(err, kafka.ErrConcurrentTxns) && i < 100 || errors.Is(err, kafka.ErrMetaFailed) &&
				i < 100; i++ {
				c.rest(rng)
				err = p.end(commit)
			}
			if err == nil {
				c.mu.Lock()
				c.told[value] = map[bool]outcome{true: committed, false: aborted}[commit]
				c.mu.Unlock()
			}
		}
		switch {
		case err == nil:
		case errors.Is(err, kafka.ErrTxnAborted):
			if err := p.end(false); err != nil {
				c.may(err, kafka.ErrFenced, kafka.ErrConcurrentTxns)
				p.now = Producer{}
			}
		default:
			c.may(err, kafka.ErrFenced, kafka.ErrConcurrentTxns, kafka.ErrInvalidTxnState, kafka.ErrPartitionFailed)
			p.now = Producer{}
		}
		switch rng.IntN(20) {
		case 0:
			c.may(p.leave(), kafka.ErrFenced, kafka.ErrConcurrentTxns, kafka.ErrTxnAborted)
			p.now = Producer{}
		case 1:
			_, _ = c.c.List()
		case 2:
			_, err := c.c.Abort(bg, prod)
			c.may(err, kafka.ErrInvalidTxnState, kafka.ErrConcurrentTxns)
		case 3:
			_, _ = c.c.Describe(p.id)
			c.c.Owner(p.now)
			c.c.Pending(Offset{"g", p0})
		case 4:
			_, _ = c.c.Expire(context.Background())
		}
	}
}

func (c *crowd) rest(rng *rand.Rand) { time.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond) }

// may requires that an error is nil, of one of these kinds, or a store error.
func (c *crowd) may(err error, kinds ...error) {
	c.Helper()
	for _, k := range append(kinds, kafka.ErrMetaFailed) {
		if err == nil || errors.Is(err, k) {
			return
		}
	}
	c.Error(err)
}

// With concurrent instances and failures, each transaction has the outcome reported to its producer in all of its
// partitions. No producer id and epoch is issued twice. In the end nothing is open or pending (D2, D4, D5).
func TestCrowd(t *testing.T) {
	first := kit.Seed(t)
	for name, trouble := range map[string]func(c *crowd, rng *rand.Rand){
		"nothing": func(c *crowd, rng *rand.Rand) {},
		"markers": func(c *crowd, rng *rand.Rand) {
			c.logs.setHook(func(step string) error {
				if strings.HasPrefix(step, "mark "+fmt.Sprint(p0)) {
					return kafka.ErrPartitionFailed
				}
				return nil
			})
			c.rest(rng)
			c.logs.setHook(nil)
		},
		"store": func(c *crowd, rng *rand.Rand) {
			c.disk.Inject(hows[rng.IntN(2)].rule)
			time.Sleep(time.Duration(rng.IntN(200)) * time.Millisecond)
			c.disk.Inject(nil)
			if err := c.store.Err(); err != nil {
				_ = c.store.Recover(err)
			}
		},
		"logs": func(c *crowd, rng *rand.Rand) {
			p := part(rng.Int32N(3))
			c.logs.fail(p, rng.Float64())
			c.rest(rng)
			c.logs.reopen(c.c, p, c.epoch)
		},
		"held": func(c *crowd, rng *rand.Rand) {
			letGo := c.logs.hold(part(rng.Int32N(3)))
			c.rest(rng)
			letGo()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				c := &crowd{fixture: b, told: map[string]outcome{}, had: map[Producer]bool{}}
				var all sync.WaitGroup
				for i := range uint64(12) {
					all.Go(func() {
						p := b.local(fmt.Sprint("x", i%5))
						p.local = i%2 == 0
						c.work(p, rand.New(rand.NewPCG(first, i)), 60)
					})
				}
				done := make(chan struct{})
				var trouble1 sync.WaitGroup
				trouble1.Go(func() {
					rng := rand.New(rand.NewPCG(first, 99))
					for {
						select {
						case <-done:
							return
						case <-time.After(time.Duration(1+rng.IntN(2000)) * time.Millisecond):
							trouble(c, rng)
						}
					}
				})
				all.Wait()
				close(done)
				trouble1.Wait()
				synctest.Wait()
				if b.store.Err() != nil { // a write's failure may have reached the store after the last repair
					b.repairStore()
				}
				kit.Advance(2*timeout + 2*kafka.StorageBackoff.Longest)
				got := b.agrees()
				n := 0
				for v, o := range got {
					if o == open {
						b.Errorf("%s is open", v)
					}
					if told, ok := c.told[v]; ok {
						n++
						if told != o {
							b.Errorf("%s is %s, its producer was told %s", v, o, told)
						}
					}
				}
				for _, p := range []meta.PartitionID{p0, p1, p2} {
					b.wantPending("g", p, "")
				}
				if n < 50 {
					b.Errorf("%d transactions", n)
				}
			})
		})
	}
}
