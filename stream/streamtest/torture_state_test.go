package streamtest_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The till below sums up sales, whose amounts are 1 to saleCount.
const (
	saleCount  = 4
	salesTotal = saleCount * (saleCount + 1) / 2
	remindIn   = 15 * time.Minute // longer than a workload and its resumption last with the default idle timeout
)

var (
	tillSales     = state.Input[int]{Topic: "sales"}
	tillRates     = state.Lookup[int]{Topic: "rates"}
	tillReminders = state.Output[int]{Topic: "reminders"}
	tillSums      = state.Output[int]{Topic: "sums"}

	tillTotals  = state.Table[int]{Name: "totals"}
	tillMinutes = state.Window[int]{Name: "minutes", Size: time.Minute, Grace: time.Minute}
	tillRemind  = state.Timer[int]{Name: "remind"}
)

// newTill returns a processor with a table, a window and a timer. onSale may be nil.
func newTill(t testing.TB, c stream.Client, dir string, onSale func() error) *state.Processor {
	p := kit.Must(state.New(c, state.Config{
		Name: "till", Dir: dir, Topic: stream.TopicConfig{Partitions: 2}, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}))(t)
	tillSales.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
		total, _ := tillTotals.Get(tx, "sales")
		tillTotals.Put(tx, "sales", total+r.Value)
		tillMinutes.Add(tx, "sales", r.Time, func(sum *int) { *sum += r.Value })
		tillRemind.Set(tx, fmt.Sprint(r.Value), tx.Now().Add(remindIn), r.Value)
		if onSale == nil {
			return nil
		}
		return onSale()
	})
	tillMinutes.Handle(p, func(_ context.Context, tx *state.Tx, w state.Windowed[int]) error {
		tillSums.Produce(tx, w.Start.String(), w.Value)
		return nil
	})
	tillRemind.Handle(p, func(_ context.Context, tx *state.Tx, due state.Due[int]) error {
		tillReminders.Produce(tx, due.Key, due.Value)
		return nil
	})
	return p
}

func tillTotal(t testing.TB, p *state.Processor, key string) (total int) {
	kit.Check(t, p.View(t.Context(), func(v *state.View) error {
		total, _ = tillTotals.Get(v, key)
		return nil
	}))
	return total
}

// sumOf adds the values of an output, which is missing until its first record.
func sumOf(t testing.TB, c stream.Client, topic string) (sum int) {
	if _, err := c.Admin().Topics(t.Context(), topic); errors.Is(err, stream.ErrUnknownTopic) {
		return 0
	}
	for _, r := range streamtest.ReadAll(t, c, topic) {
		sum += kit.Must(strconv.Atoi(string(r.Value)))(t)
	}
	return sum
}

// tillDB is what the till's program keeps outside the engine.
type tillDB struct {
	dir               string // of the caches
	handled           int    // calls of the handler
	tried, deposited  int    // calls of Update that have begun, and that have returned nil
	stoppedForNoCause error  // an error of Run that no fault excuses
}

type tillTrial = streamtest.Trial[tillDB]

// tillProgram is a workload and its check.
type tillProgram struct {
	hasDir, hasStandby, hasCallers bool
	hasEffect                      bool // its handler counts in the database, which is a bug
	failsCommit                    bool // that of the first sale
	skipsWait                      bool // it does not sit out its timers
}

func (w tillProgram) workload(t *tillTrial, c stream.Client) error {
	if !w.skipsWait {
		t.SetIdleTimeout(2 * remindIn)
	}
	for topic, config := range map[string]stream.TopicConfig{"sales": {Partitions: 2}, "rates": {Cleanup: stream.CleanupCompact}} {
		kit.Must(c.Admin().EnsureTopic(t.Context(), topic, config))(t)
	}
	instances := []*state.Processor{w.start(t, c, "first")}
	if w.hasStandby {
		instances = append(instances, w.start(t, c, "second"))
	}
	if w.hasCallers {
		t.Go(func() error { return deposit(t, instances) })
		t.Go(func() error { return deposit(t, instances) })
	}

	feeder := kit.Must(c.NewProducer(t.Context(), stream.ProducerConfig{Name: "feeder", Partitioner: stream.ManualPartitioner()}))(t)
	for amount := 1; amount <= saleCount; amount++ {
		value := fmt.Append(nil, amount)
		for _, r := range []stream.Record{{Topic: "rates", Key: []byte("tax")}, {Topic: "sales", Partition: int32(amount % 2)}} {
			r.Value, r.Sequence = value, int64(amount)
			kit.Must(feeder.ProduceSync(t.Context(), &r))(t)
		}
		kit.Pause(t.Context(), 20*time.Second)
	}
	return nil
}

func (w tillProgram) start(t *tillTrial, c stream.Client, name string) *state.Processor {
	dir := ""
	if w.hasDir {
		fresh := t.TempDir()
		kit.Check(t, t.Do(func(db *tillDB) {
			db.dir = cmp.Or(db.dir, fresh)
			dir = filepath.Join(db.dir, name)
		}))
	}
	var onSale func() error
	if w.hasEffect {
		var once sync.Once
		onSale = func() error {
			if w.failsCommit {
				once.Do(func() { streamtest.FenceNextTxn(t, t.Engine()) })
			}
			return t.Do(func(db *tillDB) { db.handled++ })
		}
	}
	p := newTill(t, c, dir, onSale)
	tillRates.Follow(p)
	t.Go(func() error {
		err := p.Run(t.Context())
		if !errors.Is(err, context.Canceled) && !errors.Is(err, stream.ErrClosed) {
			_ = t.Do(func(db *tillDB) { db.stoppedForNoCause = err }) // it fails only after the crash
		}
		return err
	})
	return p
}

// deposit adds 1 to a total on each instance that is the owner.
func deposit(t *tillTrial, instances []*state.Processor) error {
	for _, p := range instances {
		kit.Check(t, t.Do(func(db *tillDB) { db.tried++ }))
		err := p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
			total, _ := tillTotals.Get(tx, "deposits")
			tillTotals.Put(tx, "deposits", total+1)
			return nil
		})
		if errors.Is(err, state.ErrNotOwner) {
			continue
		}
		kit.Check(t, err)
		kit.Check(t, t.Do(func(db *tillDB) { db.deposited++ }))
	}
	return nil
}

func (w tillProgram) check(t *tillTrial, c stream.Client, db *tillDB) {
	t.Resume()
	kit.Check(t, db.stoppedForNoCause)
	t.Expect(streamtest.AtLeastOnce("till"), streamtest.ExactlyOnce("till"), streamtest.NoDuplicates("sums"))
	if w.hasEffect {
		kit.Eq(t, "sales in the database", db.handled, saleCount)
	}
	if w.skipsWait {
		kit.Eq(t, "reminders before their time", sumOf(t, c, "reminders"), 0)
		return
	}
	t.Expect(streamtest.NoDuplicates("reminders"))
	kit.Eq(t, "reminders", sumOf(t, c, "reminders"), salesTotal)
	kit.Eq(t, "sums and late sales", sumOf(t, c, "sums")+sumOf(t, c, "till.late"), salesTotal)

	p := newTill(t, c, "", nil)
	streamtest.Go(t, p.Run)
	kit.Eq(t, "total", tillTotal(t, p, "sales"), salesTotal)
	if deposits := tillTotal(t, p, "deposits"); deposits < db.deposited || deposits > db.tried {
		t.Errorf("the state has %d deposits, of %d that have succeeded and %d that were tried", deposits, db.deposited, db.tried)
	}
	kit.Check(t, p.Erase(t.Context(), "sales")) // it compacts the state topic, which the history then reads
}

// Correct processors pass with and without faults. The step torture of .ci/run -long runs each 1000 times in both ways.
func TestTortureRaisesNoFalseAlarmForAProcessor(t *testing.T) {
	programs := map[string]tillProgram{"standby and callers": {hasStandby: true, hasCallers: true}}
	if kit.Long() {
		programs["alone"] = tillProgram{}
		programs["callers"] = tillProgram{hasCallers: true}
		programs["directory"] = tillProgram{hasDir: true}
		programs["directories"] = tillProgram{hasDir: true, hasStandby: true, hasCallers: true}
	}
	for name, w := range programs {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runs := max(2, tortureRuns()/100) // one takes far longer than that of a consumer
			streamtest.Torture(t, runs, w.workload, w.check, streamtest.WithFaults())
			if kit.Long() {
				streamtest.Torture(t, runs, w.workload, w.check)
			}
		})
	}
}

// The wait for a timer is idle time, as that for a scheduled job is, and no rule asks for a timer that is not due.
func TestTortureDoesNotWaitForATimer(t *testing.T) {
	w := tillProgram{skipsWait: true}
	streamtest.Torture(t, 1, w.workload, w.check)
}

// An effect outside the Tx is found, and is the one cause that the report names. The plain form does not wait for a crash to hit it.
func TestTortureFindsAnEffectInAProcessor(t *testing.T) {
	w := tillProgram{hasEffect: true, skipsWait: true, failsCommit: !kit.Long()}
	report := streamtest.TortureReport(t, kit.Size(1, 1000), 0, w.workload, w.check)
	kit.Contains(t, report, "sales in the database", "likely cause: effect outside the Tx: Do (torture_state_test.go:")
	kit.Eq(t, "causes in "+report, strings.Count(report, "likely cause"), 1)
}

// The rules fail for a processor that has not read all its input, or has read it and is stuck.
func TestRulesJudgeAProcessor(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var h streamtest.History
		c := h.Wrap(eng)
		streamtest.CreateTopic(t, c, "sales", 2)
		stop := streamtest.Go(t, newTill(t, c, "", func() error { return errors.New("stuck") }).Run)
		streamtest.Produce(t, c, "sales", "1")
		time.Sleep(time.Second)
		stop()
		kit.Check(t, h.Check(t.Context(), c, streamtest.AtLeastOnce("till")))
		kit.Contains(t, fmt.Sprint(h.Check(t.Context(), c, streamtest.ExactlyOnce("till"))), "no transaction has committed its offset")

		streamtest.Produce(t, c, "sales", "2")
		kit.Contains(t, fmt.Sprint(h.Check(t.Context(), c, streamtest.AtLeastOnce("till"))), `"till" never got record "2"`)
	})
}

// What WaitCaughtUp has waited for survives each kind of crash. After the crash it waits for the timers that have fallen due meanwhile,
// although the group has no lag.
func TestCrashesOfAProcessor(t *testing.T) {
	for name, crash := range map[string]func(testing.TB, *stream.Engine) *stream.Engine{
		"Restart": streamtest.Restart, "PowerCut": streamtest.PowerCut, "LoseDisk": streamtest.LoseDisk,
	} {
		var options []streamtest.Option
		if name == "LoseDisk" {
			options = append(options, streamtest.WithRemote(stream.Remote{Sync: true}))
		}
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				streamtest.CreateTopic(t, eng, "sales", 2)
				streamtest.Produce(t, eng, "sales", "1", "2")
				streamtest.Go(t, newTill(t, eng, "", nil).Run)
				streamtest.WaitCaughtUp(t, eng, "till")

				eng = crash(t, eng)
				p := newTill(t, eng, "", func() error { return errors.New("a sale is handled again") })
				streamtest.Go(t, p.Run)
				streamtest.WaitCaughtUp(t, eng, "till")
				kit.Eq(t, "total", tillTotal(t, p, "sales"), 3)

				eng = crash(t, eng)
				time.Sleep(remindIn + time.Second)
				streamtest.Go(t, newTill(t, eng, "", nil).Run)
				streamtest.WaitCaughtUp(t, eng, "till")
				streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "sums"), "3")
				streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "reminders"), "1", "2")
			}, options...)
		})
	}
}
