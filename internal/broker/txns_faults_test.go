package broker

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// faults runs transactions while failures are injected.
type faults struct {
	*txnBroker
	mu    sync.Mutex
	told  map[string]bool    // by value: whether it was reported as committed
	wrote map[string][]int32 // where each value is
	n     int
}

// work runs one producer until it is done or the broker closes.
func (f *faults) work(id string, local bool, rng *rand.Rand) {
	w := &writer{l: f.txnBroker, id: id, local: local}
	known := false
	for range 30 {
		f.pause(rng)
		if !known {
			var err error
			if w.producer, err = w.tryBegin(); err != nil {
				continue
			}
			known = true
		}
		f.mu.Lock()
		f.n++
		value := fmt.Sprint(f.n)
		ns := rng.Perm(3)[:1+rng.IntN(3)]
		for _, n := range ns {
			f.wrote[value] = append(f.wrote[value], int32(n))
		}
		at := f.out(f.wrote[value]...)
		f.mu.Unlock()
		err := w.write(value+",", at...)
		if err == nil {
			err = w.offsetOf("g"+value, 1)
		}
		if rng.IntN(3) == 0 {
			f.pause(rng)
		}
		commit := err == nil && rng.IntN(5) > 0
		for range 20 {
			if err = w.end(commit); err == nil {
				f.mu.Lock()
				f.told[value] = commit
				f.mu.Unlock()
				break
			}
			if errors.Is(err, kafka.ErrTxnAborted) && commit {
				commit = false
				continue
			}
			if !errors.Is(err, kafka.ErrConcurrentTxns) && !errors.Is(err, kafka.ErrMetaFailed) &&
				!errors.Is(err, kafka.ErrTimeout) {
				break
			}
			f.pause(rng)
		}
		known = err == nil
	}
}

func (f *faults) pause(rng *rand.Rand) { time.Sleep(time.Duration(rng.IntN(400)) * time.Millisecond) }

// fail injects a temporary failure.
func (f *faults) fail(rng *rand.Rand) {
	what := fmt.Sprintf("/out-%d/", rng.IntN(3))
	if rng.IntN(3) == 0 {
		what = "/" + datadir.Meta + "/"
	}
	after := rng.IntN(6)
	only := vfs.OpKind(0)
	if rng.IntN(2) == 0 {
		only = vfs.OpSync
	}
	seen := 0
	f.sim.Inject(func(op vfs.Op) error {
		if !strings.Contains(op.Name, what) || op.Kind >= vfs.OpRead || only != 0 && op.Kind != only {
			return nil
		}
		if seen++; seen <= after {
			return nil
		}
		return syscall.EIO
	})
	f.pause(rng)
	f.pause(rng)
	f.sim.Inject(nil)
}

// verify requires that each value has the reported outcome in all partitions and for its offset.
func (f *faults) verify(seed uint64) {
	f.Helper()
	shown := [3][]string{}
	for n := range shown {
		values, all := f.readCommitted(f.part("out", int32(n)))
		if !all {
			f.Errorf("seed %d: something is undecided in partition %d", seed, n)
		}
		shown[n] = strings.Split(values, ",")
	}
	for v, ns := range f.wrote {
		is := f.offsetOf("g"+v) == 1
		commit, told := f.told[v]
		if told && is != commit {
			f.Errorf("seed %d: %s was told to be committed %v, and its offset is %v", seed, v, commit, is)
		}
		for _, n := range ns {
			if slices.Contains(shown[n], v) != is {
				f.Errorf("seed %d: %s is shown in partition %d: %v, and its offset: %v", seed, v, n, !is, is)
			}
		}
	}
}

// Transactions stay atomic while logs and the metadata store fail and recover, and after a power cut (D1, D2, D5).
func TestTransactionsAmongFailures(t *testing.T) {
	first := kit.Seed(t)
	committed, of, seeds := 0, 0, uint64(40)
	if !kit.Long() {
		seeds = 10
	}
	for s := first; s < first+seeds; s++ {
		withTxnBroker(t, func(l *txnBroker) {
			f := &faults{txnBroker: l, told: map[string]bool{}, wrote: map[string][]int32{}}
			var all sync.WaitGroup
			for i := range uint64(4) {
				all.Go(func() { f.work(fmt.Sprint("x", i%3), i%2 == 0, rand.New(rand.NewPCG(s, i))) })
			}
			rng := rand.New(rand.NewPCG(s, 99))
			for range 5 {
				f.pause(rng)
				f.fail(rng)
			}
			all.Wait()
			kit.Advance(time.Minute)
			f.verify(s)
			sim := l.sim.Cut(vfs.Cut{Seed: s, Keep: -1})
			_ = l.Close()
			l.next(sim)
			kit.Advance(time.Minute)
			f.verify(s)
			for _, c := range f.told {
				if c {
					committed++
				}
			}
			of += f.n
		})
		if t.Failed() {
			break
		}
	}
	t.Logf("%d of %d transactions were told to be committed", committed, of)
	if committed < of/4 {
		t.Error("too few")
	}
}

// An append that waits for its log while Close aborts its transaction reports Close, and not the abort. (F1)
func TestAppendUnderCloseReportsClose(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		p := l.part("out", 0)
		first, aborted := l.writer("first", true), l.writer("aborted", true)
		kit.Check(l, first.write("opens the log", p))
		f := kit.Must(p.Log())(l)
		var builder batch.Builder
		builder.Reset(nil)
		builder.Append(1, nil, []byte("late"), nil)
		late := builder.Seal(batch.Stamp{
			ProducerID: aborted.producer.ID, ProducerEpoch: aborted.producer.Epoch,
			Attributes: batch.AttrTransactional,
		})

		// The rule runs under the lock of the log, for which the late append then waits.
		result := make(chan error, 1)
		l.sim.Inject(func(vfs.Op) error {
			l.sim.Inject(nil)
			go func() {
				_, err := f.Append(late)
				result <- err
			}()
			for stacks := make([]byte, 1<<20); bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("(*Log).AppendWith(")) < 2; {
				runtime.Gosched()
			}
			l.closed.Store(true)
			return nil
		})
		kit.Check(l, first.append("holds the log", p))
		kit.Eq(l, "the error", <-result, error(kafka.ErrClosed))
	})
}
