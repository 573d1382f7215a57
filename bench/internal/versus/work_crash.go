package versus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// spawnCrash kills one child in the midst of its calls, and lets a second one open the log.
func (t trial) spawnCrash(ctx context.Context, program string) (harness.Sample, error) {
	victim := t
	victim.Kind = kindVictim
	if _, err := victim.spawn(ctx, program); err != nil {
		return nil, err
	}
	t.Acknowledged = victim.Acknowledged
	return t.spawn(ctx, program)
}

// callUntilKilled returns when the time is over, with what was acknowledged until then. Its callers go on.
func (t *trial) callUntilKilled() error {
	warm, err := t.warmCallers()
	if err != nil {
		return err
	}
	calling, stop := context.WithCancelCause(context.Background())
	var callers sync.WaitGroup
	t.stopCallers = func() {
		stop(nil)
		callers.Wait()
	}
	acknowledged := make([]atomic.Int64, t.Clients)
	most := t.maxPerClient()
	for shard := range t.Clients {
		acknowledged[shard].Store(int64(warm))
		callers.Go(func() {
			var key [store.KeySize]byte
			for i := warm; i < most && calling.Err() == nil; i++ {
				if err := t.send(&key, shard, i); err != nil {
					stop(err)
					return
				}
				acknowledged[shard].Add(1)
			}
		})
	}
	<-time.After(t.Time)
	for shard := range acknowledged {
		t.Acknowledged = append(t.Acknowledged, int(acknowledged[shard].Load()))
	}
	return context.Cause(calling)
}

// openCrashed times how soon every partition gives a record, since a system may recover each at its first use. Then it
// checks that no acknowledged record is lost.
func (t *trial) openCrashed() error {
	for p := range t.Partitions {
		err := t.log.Scan(p, func(_, _ []byte, _ int64) error { return errEnough })
		if err != nil && !errors.Is(err, errEnough) {
			return err
		}
	}
	t.sample[harness.OpenTime] = float64(time.Since(t.begun))
	read, err := t.readKeyed()
	if err != nil {
		return err
	}
	for shard, want := range t.Acknowledged {
		if read[shard] < want {
			return fmt.Errorf("verify: shard %d has %d records, but %d were acknowledged", shard, read[shard], want)
		}
	}
	return nil
}
