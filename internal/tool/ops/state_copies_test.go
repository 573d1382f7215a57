package ops

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// setBalance starts the processor bank, and gives ann a balance.
func setBalance(t *testing.T, c stream.Client, balance int) (stop func()) {
	p := kit.Must(state.New(c, state.Config{Name: "bank"}))(t)
	stop = streamtest.Go(t, p.Run)
	kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		state.Table[int]{Name: "balances"}.Put(tx, "ann", balance)
		return nil
	}))
	return stop
}

func readBalance(ctx context.Context, target *Target) (balance string, err error) {
	req := StateScanRequest{Processor: "bank", Key: new(Text("ann"))}
	err = ScanState.Run(ctx, target, req, func(e StateEntry) error {
		balance += string(e.Value)
		return nil
	})
	return balance, err
}

// watchTemporaryFiles gives the test a temporary directory of its own, and returns a function that lists it.
func watchTemporaryFiles(t *testing.T) func() []string {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir)
	return func() (names []string) {
		for _, entry := range kit.Must(os.ReadDir(dir))(t) {
			names = append(names, entry.Name())
		}
		return names
	}
}

// Requests share one copy, which follows the log, and goes when it is idle or its client closes. A running processor needs none.
func TestStateCopyIsKeptForAWhile(t *testing.T) {
	files := watchTemporaryFiles(t)
	for _, kind := range []string{"engine", "cluster"} {
		synctest.Test(t, func(t *testing.T) {
			e := streamtest.New(t)
			var c stream.Client = e
			if kind == "cluster" {
				c = kit.Must(cluster.Connect(t.Context(), []string{"127.0.0.1:9001"}, &cluster.Options{Dial: wire.Dialer(e)}))(t)
			}
			read := func() string { return kit.Must(readBalance(t.Context(), InProgram(c, silent{})))(t) }
			stop := setBalance(t, c, 1)
			kit.Eq(t, "balance", read(), "1")
			kit.Eq(t, "copies of a running processor", len(files()), 0)
			stop()

			kit.Eq(t, "balance", read(), "1")
			first := files()
			kit.Eq(t, "copies", len(first), 1)
			setBalance(t, c, 2)()
			for range 3 {
				time.Sleep(copyLifetime / 2)
				kit.Eq(t, "balance", read(), "2")
				kit.Eq(t, "copies in use", files(), first)
			}
			time.Sleep(copyLifetime + time.Second)
			kit.Eq(t, "idle copies", len(files()), 0)

			kit.Eq(t, "balance", read(), "2")
			kit.Check(t, c.Close())
			kit.Eq(t, "copies after Close", len(files()), 0)
		})
	}
}

// A load continues after its request has given up, and does not hold up Close.
func TestStateLoadOutlastsItsRequest(t *testing.T) {
	files := watchTemporaryFiles(t)
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		setBalance(t, e, 1)()
		config := stream.ProducerConfig{TransactionalID: "slow", TransactionTimeout: 10 * time.Minute}
		txn := kit.Must(kit.Must(e.NewProducer(t.Context(), config))(t).Begin(t.Context()))(t)
		kit.Must(txn.ProduceSync(t.Context(), &stream.Record{Topic: "_runnel_state.bank", Key: []byte("k")}))(t)
		c := kit.Must(cluster.Connect(t.Context(), []string{"127.0.0.1:9001"}, &cluster.Options{Dial: wire.Dialer(e)}))(t)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := readBalance(ctx, InProgram(c, silent{}))
		kit.Is(t, err, context.DeadlineExceeded)
		time.Sleep(copyLifetime + time.Second)
		kit.Eq(t, "copies that are loading", len(files()), 1)
		began := time.Now()
		kit.Check(t, c.Close())
		kit.Eq(t, "Close has waited for the transaction", time.Since(began) > time.Minute, false)
		kit.Eq(t, "copies after Close", len(files()), 0)
	})
}

// Beside a running program, a Directory keeps its copy while it replaces its engines.
func TestStateCopyOutlastsTheEnginesOfADirectory(t *testing.T) {
	files, dir := watchTemporaryFiles(t), t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		e := kit.Must(stream.Open(dir, nil))(t)
		defer e.Close()
		d := NewDirectory(dir, Options{})
		defer d.Close()
		read := func() (balance string) {
			kit.Check(t, d.Use(t.Context(), ScanState.Access, silent{}, func(target *Target) (err error) {
				balance, err = readBalance(t.Context(), target)
				return err
			}))
			return balance
		}
		setBalance(t, e, 1)()
		kit.Eq(t, "balance", read(), "1")
		first := files()
		time.Sleep(2 * besideLifetime)
		setBalance(t, e, 2)()
		kit.Eq(t, "balance", read(), "2")
		kit.Eq(t, "copies", files(), first)

		setBalance(t, e, 3)()
		kit.Check(t, e.Close())
		kit.Eq(t, "balance in the closed directory", read(), "3")
		d.Close()
		kit.Eq(t, "copies after Close", len(files()), 0)
	})
}

// A copy stays for as long as a request reads it.
func TestStateCopyOutlastsASlowRequest(t *testing.T) {
	files := watchTemporaryFiles(t)
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		setBalance(t, e, 1)()
		req := StateScanRequest{Processor: "bank"}
		kit.Check(t, ScanState.Run(t.Context(), InProgram(e, silent{}), req, func(StateEntry) error {
			time.Sleep(2 * copyLifetime)
			kit.Eq(t, "copies", len(files()), 1)
			return nil
		}))
	})
}

// A scan whose cache closes fails, so that a part does not pass for the whole.
func TestStateScanReportsAFailedRead(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		p := kit.Must(state.New(e, state.Config{Name: "bank"}))(t)
		stop := streamtest.Go(t, p.Run)
		kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
			state.Table[int]{Name: "balances"}.Put(tx, "ann", 1)
			state.Table[int]{Name: "limits"}.Put(tx, "ann", 2)
			return nil
		}))
		req := StateScanRequest{Processor: "bank"}
		err := ScanState.Run(t.Context(), InProgram(e, silent{}), req, func(StateEntry) error {
			stop()
			return nil
		})
		kit.Eq(t, "the scan fails", err != nil, true)
	})
}
