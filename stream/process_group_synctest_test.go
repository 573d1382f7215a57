package stream_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var processHistories = flag.Int("processhistories", 40,
	"random histories of TestProcessesShareAGroup, a tenth without -long; NIGHT: 5000")

// E5: three Process loops that share a group, each with a transactional id of its own, beside members that come and go.
// Loops are ended and begun again, fenced, evicted since they do not poll, return errors, take too long, and have their
// transactions aborted; records are written meanwhile. In the end each input has been sent on exactly once, for who
// reads committed records, in order, and the group stands at the end.
func TestProcessesShareAGroup(t *testing.T) {
	histories := *processHistories
	if !testkit.Long() {
		histories = (histories + 9) / 10
	}
	rnd := testkit.Rand(t)
	for i := range histories {
		seed := rnd.Uint64()
		if testkit.SeedOr(0) != 0 && histories == 1 { // one that has failed
			seed = testkit.SeedOr(0)
		}
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			shareAGroup(t, eng, rand.New(rand.NewPCG(seed, 5)))
		})
		if t.Failed() {
			t.Fatalf("history %d (repeat with -args -seed=%d -processhistories=1)", i, seed)
		}
	}
}

func shareAGroup(t *testing.T, eng *stream.Engine, r *rand.Rand) {
	parts := 1 + r.IntN(4)
	n := 20
	ins(t, eng, parts, n)
	boom := errors.New("boom")
	var turns atomic.Int64
	loops := make([]*running, 3)
	begin := func(i int) {
		c := processConfig(fmt.Sprint("x", i))
		c.MaxRecords = 1 + r.IntN(9)
		c.Producer.TransactionTimeout = 20 * time.Second
		c.Consumer.MaxPollInterval = time.Minute
		if r.IntN(3) == 0 {
			c.Consumer.Assignors = []stream.Assignor{stream.CooperativeStickyAssignor()}
		}
		own := rand.New(rand.NewPCG(r.Uint64(), 6))
		loops[i] = start(t, eng, c, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			turns.Add(1)
			trouble := own.IntN(40)
			if trouble == 0 {
				time.Sleep(time.Duration(own.IntN(100)) * time.Second)
			}
			if err := primed(ctx, tx, rs); err != nil {
				return err
			}
			time.Sleep(time.Duration(own.IntN(300)) * time.Millisecond)
			switch trouble {
			case 1:
				time.Sleep(time.Duration(own.IntN(100)) * time.Second)
			case 2:
				return boom
			case 3:
				return fmt.Errorf("busy: %w", stream.ErrTimeout)
			}
			return nil
		})
	}
	for i := range loops {
		begin(i)
	}
	var guests []stream.Consumer
	for range 30 {
		time.Sleep(time.Duration(r.IntN(3000)) * time.Millisecond)
		i := r.IntN(len(loops))
		for k, l := range loops { // those that have ended begin again
			select {
			case err := <-l.ended:
				if !errors.Is(err, boom) && !errors.Is(err, stream.ErrFenced) && !errors.Is(err, context.Canceled) {
					t.Errorf("Process ends: %v", err)
				}
				begin(k)
			default:
			}
		}
		switch r.IntN(9) {
		case 0:
			loops[i].cancel()
		case 1:
			testkit.Check(t, txnProducer(t, eng, fmt.Sprint("x", i)).Close(t.Context()))
		case 2:
			c := newConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest, ManualCommit: true, MaxPollInterval: time.Minute,
			})
			if _, err := c.Poll(t.Context(), 1); err != nil {
				t.Error(err)
			}
			guests = append(guests, c) // until it is evicted, or closes
		case 3:
			if len(guests) > 0 {
				testkit.Check(t, guests[0].Close(t.Context()))
				guests = guests[1:]
			}
		case 4:
			for _, info := range testkit.Must(eng.Admin().Transactions(t.Context()))(t) {
				if len(info.Partitions) > 0 {
					err := eng.Admin().AbortTransaction(t.Context(), info.Partitions[0], info.ProducerID)
					if err != nil && !errors.Is(err, stream.ErrNoTxn) && !errors.Is(err, stream.ErrInvalidTxnState) {
						t.Error(err)
					}
				}
			}
		case 5, 6:
			for p := range parts {
				fill(t, eng, tp("in", int32(p)), p*1000+n, p*1000+n+10)
			}
			n += 10
		}
	}
	for _, g := range guests {
		testkit.Check(t, g.Close(t.Context()))
	}
	for range 20 { // to its end
		time.Sleep(5 * time.Minute)
		for k, l := range loops {
			select {
			case <-l.ended:
				begin(k)
			default:
			}
		}
	}
	for _, l := range loops {
		l.cancel()
		err := <-l.ended
		if !errors.Is(err, context.Canceled) && !errors.Is(err, boom) {
			t.Error(err)
		}
	}
	wantOnce(t, eng, parts, n)
	if turns.Load() == 0 {
		t.Error("nothing has been done")
	}
}
