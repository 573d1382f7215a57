package versus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// cacheFiles reads all files below dir. Some kernels evict idle pages while the other systems have their turn.
func cacheFiles(dir string) error {
	return filepath.WalkDir(dir, func(name string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		f, err := os.Open(name)
		if err != nil {
			return err
		}
		_, err = io.Copy(io.Discard, f)
		return errors.Join(err, f.Close())
	})
}

// scan times the first pass over a log that was just opened and is in the page cache. That pass keeps only a tally. A
// second one compares every byte.
func (t *trial) scan() error {
	var tally dataset.Tally
	c := t.start()
	err := t.log.Scan(0, func(key, value []byte, offset int64) error {
		tally.Add(key, value, offset)
		if tally.Records == t.Records {
			t.stop(c, tally.Records)
		} else if c.over.Load() {
			t.stop(c, tally.Records)
			return errEnough
		}
		return nil
	})
	n := t.Records
	if errors.Is(err, errEnough) {
		n = min(n, tally.Records)
	} else if err != nil {
		return err
	}
	if tally != dataset.Expected(t.gen, 0, n) {
		return fmt.Errorf("the %d records read are not the %d written", tally.Records, n)
	}
	check := dataset.NewChecker(t.gen, 0, 1)
	err = t.log.Scan(0, func(key, value []byte, offset int64) error {
		if check.Offset == int64(n) {
			return errEnough
		}
		return check.Add(key, value, offset)
	})
	if err != nil && !errors.Is(err, errEnough) {
		return err
	}
	t.sample[harness.Verified] = float64(n)
	return check.Done(n)
}

// checkedGetter returns a function that reads a record and compares it.
func (t *trial) checkedGetter() (func(i int) error, error) {
	get, err := t.log.Getter()
	check := dataset.NewChecker(t.gen, 0, 1)
	visit := check.Add
	return func(i int) error {
		check.Offset, check.Next[0] = int64(i), i
		if err := get(int64(i), visit); err != nil {
			return err
		}
		return check.Done(i + 1)
	}, err
}

// random reads the same random records from every system. It measures twice: the first time warms the caches.
func (t *trial) random() error {
	get, err := t.checkedGetter()
	if err != nil {
		return err
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 2 {
		n := 0
		c := t.start()
		for ; n == 0 || (n < t.Records && !c.over.Load()); n++ {
			if err := get(r.IntN(t.Records)); err != nil {
				return err
			}
		}
		t.stop(c, n)
		t.sample[harness.Verified] += float64(n)
	}
	return nil
}

// burst is how many records transit sends in each millisecond.
const burst = 50

// transit times each record from the start of its burst to a waiting consumer, so that a slow call also counts for the
// records behind it. A system that cannot keep the pace gets fewer bursts, which its rate shows. A stall delays the later
// bursts too, so each record is also timed from when its burst was due.
func (t *trial) transit(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var consumer sync.WaitGroup
	defer consumer.Wait()
	defer cancel(nil)
	most := burst * (1 + int(t.Time/time.Millisecond))
	sent, arrived := make([]time.Duration, most), make([]time.Duration, most)
	check, caughtUp := dataset.NewChecker(t.gen, 0, 1), make(chan struct{}, 1)
	var awaited atomic.Int64
	consumer.Go(func() {
		cancel(t.log.Follow(ctx, func(key, value []byte, offset int64) error {
			now := time.Since(t.begun)
			if err := check.Add(key, value, offset); err != nil {
				return err
			}
			arrived[offset] = now
			if offset == awaited.Load() {
				caughtUp <- struct{}{}
			}
			return nil
		}))
	})
	var key [store.KeySize]byte
	send := func(i int, wait bool) error {
		t.gen.Key(&key, 0, i)
		if wait {
			awaited.Store(int64(i))
		}
		sent[i] = time.Since(t.begun)
		if i > 1 && i%burst != 0 {
			sent[i] = sent[i-1]
		}
		if err := t.log.Append(key[:], t.gen.Value(0, i)); err != nil || !wait {
			return cmp.Or(err, context.Cause(ctx))
		}
		return await(ctx, caughtUp)
	}
	if err := send(0, true); err != nil {
		return err
	}
	n := 1
	c := t.start()
	for last := false; !last; n++ {
		if n%burst == 0 {
			time.Sleep(time.Duration(n/burst)*time.Millisecond - time.Since(c.Begin))
		}
		last = n == most-1 || c.over.Load()
		if err := send(n, last); err != nil {
			return err
		}
	}
	t.stop(c, n-1)
	fromDue := make([]time.Duration, n)
	for i := range n {
		fromDue[i] = arrived[i] - c.Begin.Sub(t.begun) - time.Duration(i/burst)*time.Millisecond
		arrived[i] -= sent[i]
	}
	t.sample.SetDelaysFromDue(fromDue[1:])
	t.sample.SetLatencies(arrived[1:n])
	cancel(nil)
	consumer.Wait()
	if err := t.verify(0, n); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	t.sample[harness.Verified] = float64(n) // by the consumer alone: the system stores nothing
	return nil
}

// await waits for a signal, or returns the reason why ctx ended.
func await(ctx context.Context, signal <-chan struct{}) error {
	select {
	case <-signal:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
