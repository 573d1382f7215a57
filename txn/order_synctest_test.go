package txn

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// A trace is what is done to the store and to the logs, in order. Logs are waited for beside each other: those waits
// are sorted.
type trace struct {
	mu    sync.Mutex
	steps []string
}

func (b *fixture) trace() *trace {
	tr := &trace{}
	b.disk.OnOp(func(op vfs.Op) {
		switch op.Kind {
		case vfs.OpWrite:
			tr.add("store write")
		case vfs.OpSync:
			tr.add("store sync")
		}
	})
	b.logs.setHook(func(step string) error {
		for n := range int32(3) {
			step = strings.ReplaceAll(step, fmt.Sprint(part(n)), fmt.Sprintf("p%d", n))
		}
		tr.add(step)
		return nil
	})
	return tr
}

func (tr *trace) add(step string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if n := len(tr.steps); n > 0 && step == tr.steps[n-1] && strings.HasPrefix(step, "store") {
		return // in how many pieces is the store's business
	}
	tr.steps = append(tr.steps, step)
}

// took returns the steps since the last call.
func (tr *trace) took() string {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	steps := tr.steps
	tr.steps = nil
	for i := 0; i < len(steps); {
		j := i
		for j < len(steps) && strings.HasPrefix(steps[j], "durable") {
			j++
		}
		slices.Sort(steps[i:j])
		i = j + 1
	}
	return strings.Join(steps, "\n")
}

// D2: what is done for a transaction over three partitions, with offsets, and in which order: data durable, decision
// durable, markers; the end of it comes with the next one, or later.
func TestOrder(t *testing.T) {
	for _, tc := range []struct {
		name                                 string
		make                                 func(b *fixture) *producer
		begin, commit, begin2, abort, finish string
	}{
		{
			name: "local", make: func(b *fixture) *producer { return b.local("x") },
			begin: `append p0 producer 0 epoch 0
append p1 producer 0 epoch 0
append p2 producer 0 epoch 0`,
			commit: `durable p0 1
durable p1 1
durable p2 1
store write
store sync
mark p0 producer 0 epoch 0 commit=true as 1
mark p1 producer 0 epoch 0 commit=true as 1
mark p2 producer 0 epoch 0 commit=true as 1`,
			begin2: `append p1 producer 0 epoch 1`,
			abort: `durable p0 2
durable p1 2
durable p2 2
store write
store sync
mark p1 producer 0 epoch 1 commit=false as 2`,
			finish: `durable p1 4`, // what it writes to the store is written with the next
		}, {
			name: "remote", make: func(b *fixture) *producer { return b.remote("x") },
			begin: `store write
store sync
append p0 producer 0 epoch 0
append p1 producer 0 epoch 0
append p2 producer 0 epoch 0
store write
store sync`, // its offsets
			commit: `durable p0 1
durable p1 1
durable p2 1
store write
store sync
mark p0 producer 0 epoch 0 commit=true as 1
mark p1 producer 0 epoch 0 commit=true as 1
mark p2 producer 0 epoch 0 commit=true as 1`,
			begin2: `durable p0 2
durable p1 2
durable p2 2
store write
store sync
append p1 producer 0 epoch 1`,
			abort: `store write
store sync
mark p1 producer 0 epoch 1 commit=false as 2`,
			finish: `durable p1 4`, // what it writes to the store is written with the next
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				p := tc.make(b).mustInit()
				tr := b.trace()
				took := func(what, want string) {
					b.Helper()
					b.advance(0)
					if got := tr.took(); got != want {
						b.Errorf("%s:\n%s\nwant:\n%s", what, got, want)
					}
				}
				p.wrote("a", p0, p1, p2)
				p.offsets("g", p2, 7)
				took("begin", tc.begin)
				p.commit()
				took("commit", tc.commit)
				p.wrote("b", p1)
				took("the next", tc.begin2)
				p.abort()
				took("abort", tc.abort)
				b.advance(finishAfter)
				took("finish", tc.finish)
				b.disk.OnOp(nil)
			})
		})
	}
}

// D2: no marker is written as long as any log is not durable, nor when that fails: neither of the partitions has an
// outcome then.
func TestNoMarkerBeforeData(t *testing.T) {
	for _, last := range []meta.PartitionID{p0, p1, p2} {
		eachKind(t, func(b *fixture, p *producer) {
			p.mustInit()
			p.wrote("a", p0, p1, p2)
			p.offsets("g", p2, 7)
			b.logs.hold(last)
			done := make(chan error)
			go func() { done <- p.end(true) }()
			b.advance(timeout / 2)
			before, _, err := b.store.Txn("x")
			testkit.Check(b, err)
			if State(before.State).prepared() {
				b.Fatal("decided")
			}
			b.logs.fail(last, 0)
			is(b, <-done, kafka.ErrTxnAborted)
			b.logs.reopen(b.c, last, b.epoch)
			b.wantOffset("g", p2, -1)
			for _, x := range []meta.PartitionID{p0, p1, p2} {
				b.wantMarkers(x)
			}
			b.advance(timeout)
			for v, o := range b.agrees() {
				if o != aborted {
					b.Fatal(v, o)
				}
			}
		})
	}
}

// D2: at each marker the store has the decision, durably, with the offsets: a loss of power at that moment changes
// nothing any more.
func TestDecisionIsDurableBeforeMarkers(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		for i, commit := range []bool{true, false, true} {
			p.wrote("a", p0, p1)
			p.offsets("g", p2, int64(i))
			who, marks := p.now, 0
			b.logs.setHook(func(step string) error {
				if !strings.HasPrefix(step, "mark ") {
					return nil
				}
				marks++
				s, err := meta.Open(meta.Options{FS: b.disk.Cut(vfs.Cut{}), Dir: "/meta"})
				testkit.Check(b, err)
				defer s.Close()
				r, _, err := s.Txn("x")
				testkit.Check(b, err)
				if !State(r.State).prepared() || r.Last.ProducerID != who.ID || r.Last.Epoch != who.Epoch ||
					r.Last.Commit != commit {
					b.Errorf("%s: the store has %+v", step, r)
				}
				if o, _, err := s.Offset(p2, "g"); err != nil || commit && o.Offset != int64(i) || !commit && o.Offset == int64(i) {
					b.Errorf("%s: the store has offset %d, %v", step, o.Offset, err)
				}
				return nil
			})
			testkit.Check(b, p.end(commit))
			b.logs.setHook(nil)
			if marks != 2 {
				b.Fatalf("%d markers", marks)
			}
		}
	})
}
