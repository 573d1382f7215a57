package keeper

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// keysKeeper is a keeper 20 ms away, whose queue has the limit 2, and some full keys.
type keysKeeper struct {
	ctx      context.Context
	full     map[int64]int64
	calls    atomic.Int64
	isSilent atomic.Bool
}

func (k *keysKeeper) Call(_ context.Context, message []byte) ([]byte, error) {
	k.calls.Add(1)
	if k.isSilent.Load() {
		<-k.ctx.Done()
		return nil, ErrAway
	}
	time.Sleep(20 * time.Millisecond)
	_, request, err := decodeRequest(message)
	if call, ok := request.(*keyRoomCall); ok {
		call.reading = bound.KeyReading{Limit: 2, Others: 1, Open: k.full}
	}
	return encodeReply(request, nil), err
}

// Keys that wait share their calls. While the keeper is silent, a key that was full stays so, and the others pass after one wait.
func TestKeysOfARemoteQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fullKeys = 200
		keeper := &keysKeeper{ctx: t.Context(), full: map[int64]int64{}}
		for i := range fullKeys {
			keeper.full[bound.HashKey(fmt.Append(nil, "full", i))] = 2
		}
		c := NewClient(keeper, slog.New(slog.DiscardHandler), time.Minute)
		c.countWorker(&stream.QueueConfig{Group: "q", Topics: []string{"t"}, MaxOpenJobsPerKey: 2}, 1)
		gates, _ := c.Gates("t")
		send := func(ctx context.Context, failsAtOnce bool, key string) error {
			var caller bound.Caller
			caller.Init(ctx, failsAtOnce, func() bool { return false }, func() {})
			ticket, err := caller.AdmitWithKey(ctx, gates, "t", []byte(key), bound.Load{Records: 1}, nil)
			ticket.Settle()
			return err
		}

		second, cancel := context.WithTimeout(t.Context(), time.Second+time.Millisecond)
		defer cancel()
		var waiters sync.WaitGroup
		for i := range fullKeys {
			waiters.Go(func() { _ = send(second, false, fmt.Sprint("full", i)) })
		}
		waiters.Wait()
		if calls := keeper.calls.Load(); calls > 50 {
			t.Errorf("%d calls in a second", calls)
		}

		kit.Advance(time.Second)
		keeper.isSilent.Store(true)
		began := time.Now()
		for i := range 20 {
			kit.Check(t, send(t.Context(), true, fmt.Sprint("other", i%3)))
			kit.Is(t, send(t.Context(), true, fmt.Sprint("full", i)), kafka.ErrFull)
		}
		kit.Eq(t, "wait", time.Since(began), answerPatience)
	})
}
