package broker

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

var txnSeed = flag.Uint64("txnseed", 0, "seed of the failures among transactions; 0 takes a new one")

// faults are transactions that are under way while things fail.
type faults struct {
	*ledger
	mu    sync.Mutex
	told  map[string]bool    // of a value, whether it was committed
	wrote map[string][]int32 // where each value is
	n     int
}

// work is what a producer does until the broker is closed, or it has done enough.
func (f *faults) work(id string, native bool, rng *rand.Rand) {
	w := &writer{l: f.ledger, id: id, native: native}
	known := false
	for range 30 {
		f.rest(rng)
		if !known {
			var err error
			if w.who, err = w.tryBegin(); err != nil {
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
			f.rest(rng)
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
			f.rest(rng)
		}
		known = err == nil
	}
}

func (f *faults) rest(rng *rand.Rand) { time.Sleep(time.Duration(rng.IntN(400)) * time.Millisecond) }

// fail has something fail for a while.
func (f *faults) fail(rng *rand.Rand) {
	what := fmt.Sprintf("/out-%d/", rng.IntN(3))
	if rng.IntN(3) == 0 {
		what = "/" + dirMeta + "/"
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
	f.rest(rng)
	f.rest(rng)
	f.sim.Inject(nil)
}

// judge requires that every value has one outcome, in all partitions and for its offset, which is the one that was
// told.
func (f *faults) judge(seed uint64) {
	f.Helper()
	shown := [3][]string{}
	for n := range shown {
		values, all := f.reads(f.part("out", int32(n)))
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

// D1, D2, D5: producers are at work while logs and the metadata store fail and come back, and the power is cut in the
// end: all of each transaction is there, or nothing of it.
func TestTransactionsAmongFailures(t *testing.T) {
	first := *txnSeed
	if first == 0 {
		first = uint64(rand.Uint32())
	}
	t.Logf("seed %d (again with: go test ./internal/broker -run %s -args -txnseed %d)", first, t.Name(), first)
	committed, of, seeds := 0, 0, uint64(40)
	if !testkit.Long() {
		seeds = 10
	}
	for s := first; s < first+seeds; s++ {
		whileLedger(t, func(l *ledger) {
			f := &faults{ledger: l, told: map[string]bool{}, wrote: map[string][]int32{}}
			var all sync.WaitGroup
			for i := range uint64(4) {
				all.Go(func() { f.work(fmt.Sprint("x", i%3), i%2 == 0, rand.New(rand.NewPCG(s, i))) })
			}
			rng := rand.New(rand.NewPCG(s, 99))
			for range 5 {
				f.rest(rng)
				f.fail(rng)
			}
			all.Wait()
			pass(time.Minute)
			f.judge(s)
			sim := l.sim.Cut(vfs.Cut{Seed: s, Keep: -1})
			_ = l.Close()
			l.next(sim)
			pass(time.Minute)
			f.judge(s)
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
