package versus

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// cancel enqueues the row's jobs while no worker runs, and times the one call that cancels them.
func (t *trial) cancel(_ context.Context, q store.Queue) error {
	canceller, ok := q.(store.Canceller)
	if !ok {
		return errors.ErrUnsupported
	}
	err := harness.Parallel(t.Clients, func(caller int) error {
		var key [store.KeySize]byte
		for i := caller; i < t.Count; i += t.Clients {
			t.gen.Key(&key, 0, i)
			if err := q.Enqueue(store.Join(key[:], t.gen.Value(0, i))); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	c := t.start()
	cancelled, err := canceller.Cancel()
	t.stop(c, t.Count)
	if err == nil && cancelled != t.Count {
		err = fmt.Errorf("%d of %d jobs were cancelled", cancelled, t.Count)
	}
	t.sample[harness.Verified] = float64(cancelled)
	return err
}
