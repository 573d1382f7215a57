// Package streamtest gives tests an engine: in memory, closed when the test ends, and in virtual time if the test wants that. It also has
// helpers, faults and crashes. See [the guide to testing].
//
// New is for ordinary tests. Run is for tests about time: fn runs in a testing/synctest bubble, where time is virtual
// and waiting costs nothing, so a test of an hour's timeout takes a microsecond and is exact. In a bubble use
// t.Context, channels and time.Sleep freely; t.Run, t.Parallel and goroutines that outlive fn are not possible (see
// package synctest).
//
// The engine is the one that stream.Open returns, on a simulated disk. So code behaves as it does on a real disk,
// except that a sync costs nothing and no file is mapped. Code that keeps a record of ConsumerConfig.Borrow too long may
// pass here, and crash on a real disk. Tests may run in parallel.
//
// # Helpers
//
// CreateTopic, Produce, ProduceRecords, ReadAll, WaitRecords and WaitCaughtUp take any stream.Client. Go runs the code under test.
// RequireValues and RequireRecords compare. Rebalance and Evict disturb a group. They all report through t.Fatal. Those
// that wait give up after one minute, or after 24 hours of virtual time; see SetWaitLimit.
//
// # Kafka clients
//
// Kafka gives a test a broker for any Kafka client, whose methods watch, refuse, delay and lose requests. TortureService injects faults
// until a service on any Kafka client loses or repeats a record. See [the guide to testing a Kafka service].
//
// # Faults and crashes
//
// FailNextCommit, UnknownNextCommit, FenceNextTxn, SlowRecord, SlowNextSync, FillDisk, UnknownNextWrite, FailNextSync,
// FailMetadata, TakeOffline and FlipBit each set a fault and return the function that lifts it. When that function returns,
// the engine has recovered, as far as other faults allow. You may call it more than once and from any goroutine, but not from a
// function of Options.Events or from a logger. Faults that are left are lifted before the engine is closed at the end of the test.
//
// A fault that has neither fired nor been lifted by the end of its test fails that test, except under Torture. TakeOffline fires at once,
// FlipBit when the engine finds the damage, and the others when they fail or delay something.
//
// Restart, PowerCut and LoseDisk crash an engine and return its successor. Torture crashes a whole program at random moments, and History
// checks the calls on any client against the log.
//
// [the guide to testing]: https://github.com/runnelmq/runnel/blob/main/docs/guides/testing.md
// [the guide to testing a Kafka service]: https://github.com/runnelmq/runnel/blob/main/docs/guides/kafka-testing.md
package streamtest

import (
	"cmp"
	"log/slog"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Option changes how the engine is opened, or what Torture does to it.
type Option func(*config)

type config struct {
	o              stream.Options
	remote         *stream.Remote    // see WithRemote
	faults         bool              // see WithFaults
	keepsDeadlines bool              // see WithoutDeadlineFaults
	stepFaults     bool              // see WithStepFaults
	passwords      map[string]string // by user; see WithUser
	certificate    *Certificate      // see WithTLS
	stallLimit     time.Duration     // of Torture, for the kit's own tests; 0: the usual one
}

// WithOptions opens the engine with these options. The engine still lives in memory.
func WithOptions(o stream.Options) Option { return func(c *config) { c.o = o } }

// New returns an in-memory engine. The engine and its open producers and consumers are closed when the test and its
// subtests finish. An error from that Close fails the test. Closing it earlier is fine. It logs to the test's output
// unless Options.Logger is set.
func New(t testing.TB, opts ...Option) *stream.Engine {
	t.Helper()
	c := newConfig(opts)
	if c.stepFaults {
		t.Fatalf("streamtest: WithStepFaults is an option of Torture")
	}
	if c.faults {
		t.Fatalf("streamtest: WithFaults is an option of Torture; set single faults with helpers such as FailNextCommit")
	}
	o := c.o
	if o.Logger == nil {
		o.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	}
	m := &machine{o: o}
	eng, err := m.boot(vfs.NewSim(0), m.o)
	if err != nil {
		t.Fatalf("open an engine in memory: %v", err)
	}
	t.Cleanup(func() {
		if err := m.shutDown(); err != nil {
			t.Errorf("close the engine: %v", err)
		}
	})
	return eng
}

func newConfig(opts []Option) (c config) {
	for _, o := range opts {
		o(&c)
	}
	c.o.Remote = cmp.Or(c.remote, c.o.Remote)
	return c
}

// Run calls fn in a testing/synctest bubble with a new engine. It returns after fn has returned, the engine is closed
// and every goroutine of the bubble has ended.
//
// Virtual time stands still while a goroutine waits for a socket or a mutex. After 30 real seconds of that, Run fails
// the test and shows the goroutine. Use New for code that needs real I/O. Call t.Parallel before Run, not inside it.
//
// A test may sleep for a year, because an idle engine of this package checks its clock less often in virtual time. So
// TopicConfig.DeleteFinished may remove a record up to an hour late, such as the record of a job that outlives KeepDead while its queue
// is not open. An unused transactional id may expire up to an hour late too. In a bubble of your own, get the engine from New. An engine
// from stream.Open gives the same results, but while a job is scheduled, a virtual year takes it minutes.
func Run(t *testing.T, fn func(t *testing.T, eng *stream.Engine), opts ...Option) {
	t.Helper()
	stall := inBubble(t, stallLimit, func(t *testing.T) {
		t.Helper()
		fn(t, New(t, opts...))
	})
	if stall != "" {
		t.Fatalf("streamtest: %s", stall)
	}
}
