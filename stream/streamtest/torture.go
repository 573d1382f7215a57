package streamtest

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Torture crashes a program runs times, and fails the test at the first run that goes wrong. Each run has a new engine,
// a zero S and its own testing/synctest bubble, so Torture cannot be called inside Run. A run goes like this:
//
//  1. workload starts. It ends by returning, or serves until its t.Context ends: see Trial.SetIdleTimeout.
//  2. At a random step it is killed, or the power is cut, or the disk starts to fail and the kill comes a second later. A step is a
//     storage operation, or the moment before or after a Trial.Do. From then on its errors, panics and failures do not count. After the
//     crash its context has ended and its calls return ErrClosed. One run in four has a slow sync instead: one sync blocks, while the
//     rest of the program gets as far as it can with the records that are not durable yet. Then that sync and the disk fail, and the
//     power is cut a second later.
//  3. The engine is opened again, and History.Check judges all that the workload did.
//  4. check, which may be nil, judges the engine and the state s. It may call Trial.Resume. History.Check then runs again.
//
// A crash wipes the program's memory. To test what it keeps there through aborts and errors, pass WithFaults. For workflows,
// pass WithStepFaults.
//
// The first run counts the steps, and crashes only after the workload has ended. No run has more than 5000 steps.
//
// A failure names the crash, a seed and the likely cause, which is a guess and never fails a run. With that seed in the
// environment variable RUNNEL_TORTURE_SEED, all runs repeat that crash. The seed does not fix the order in which goroutines
// run, the partitions of records without a key, or a queue's default backoff.
//
// A goroutine that ignores its context stays blocked after its run. If one spins, Torture prints the seed after a minute,
// but cannot end the run.
//
// # Processors
//
// For a processor of package state:
//
//   - Waiting for a window or a timer counts as idle time. Call SetIdleTimeout if the workload should run until it fires.
//   - The workload runs twice, before the crash and in Resume. So send its input through a named producer, or let the handler drop
//     repeats.
//   - View needs a running processor. In the check, call Resume, and then start a processor with streamtest.Go.
//   - A Do in a handler is an effect outside the handler's Tx, so a crash can repeat it. The report of a failed run points that out.
//   - Config.Dir is on the real disk, which the simulated crashes do not touch. Leave it empty, or keep the path in your state so
//     that the resumed workload uses the same directory.
//   - Set Config.Logger to a logger that writes to t.Output(), so that only a failed run prints those lines.
func Torture[S any](
	t *testing.T, runs int,
	workload func(t *Trial[S], c stream.Client) error, check func(t *Trial[S], c stream.Client, s *S), opts ...Option,
) {
	t.Helper()
	if runs < 1 || workload == nil {
		t.Fatalf("streamtest: Torture needs a workload and at least 1 run; runs is %d", runs)
	}
	c := newCampaign(workload, check, opts)
	if c.config.o.Remote != nil {
		t.Fatalf("streamtest: the runs of Torture cannot share a remote copy; use Run and LoseDisk")
	}
	c.readVariables(t)
	if failure := c.run(t, runs); failure != "" {
		t.Fatal(failure)
	}
}

// Trial is what one call of a workload or check gets. S is the program's state outside the engine, such as a database.
// As a testing.TB it works with this package's helpers and with assertion libraries: its output is printed only if the run
// fails, Skip ends only the run, and Fatal may be called on any goroutine. It is safe for concurrent use.
type Trial[S any] struct {
	testing.TB
	p      *program
	state  *S
	source *lockedSource
}

func (t *Trial[S]) program() *program { return t.p }

// Do changes the state in one atomic, durable step, as a database transaction does. A crash may come just before or
// after it. After the crash it returns ErrClosed without calling fn. fn must not keep s, or use t or the client.
func (t *Trial[S]) Do(fn func(s *S)) error { return t.p.useState(true, func() { fn(t.state) }) }

// View is like Do, but fn only reads. It is not a step at which a crash can come, and does not keep the workload from being idle.
func (t *Trial[S]) View(fn func(s *S)) error { return t.p.useState(false, func() { fn(t.state) }) }

// Go runs fn on a new goroutine, as part of the workload or check, which ends when all its parts have returned.
// Errors and panics count as those of the workload do. A panic under a plain go statement ends the test binary.
func (t *Trial[S]) Go(fn func() error) { t.p.start(fn) }

// Rand returns a generator that is safe for concurrent use. It starts from the run's seed, so the workload, the resumed
// workload and the check all draw the same numbers.
func (t *Trial[S]) Rand() *rand.Rand { return rand.New(t.source) }

type lockedSource struct {
	mu sync.Mutex
	rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Source.Uint64()
}

// Engine returns the engine under the client, for faults, metrics and Engine.Jobs. Calls on it are not recorded.
// Faults are lifted at the crash and at the end of the check.
func (t *Trial[S]) Engine() *stream.Engine { return t.p.instance.Load().eng }

// SetIdleTimeout sets the virtual time after which t.Context ends if no record is acknowledged or delivered, no step
// is saved, and Do is not called. The default is 2 minutes in a workload and 1 hour in a check; the minimum is 1 ms. The workload may then
// return the context's error. If it is still running an hour later, it hangs, and the run fails.
//
// The wait for a scheduled job, such as a suspended workflow, or for a processor's timer or window, is idle time. So set d above the
// longest delay that the workload should wait for. If SetIdleTimeout is not called, WithStepFaults waits for each job.Sleep that ends
// within the first 32 days.
func (t *Trial[S]) SetIdleTimeout(d time.Duration) {
	t.p.hasOwnTimeout.Store(true)
	t.p.setIdleTimeout(max(d, time.Millisecond))
}

// LostPower reports whether the run's crash is a power cut, or a fault has failed a sync before the crash. Both can lose unsynced
// records. Otherwise all written records survive the crash.
func (t *Trial[S]) LostPower() bool { return t.p.run.crash.cutsPower() || t.p.run.syncFailed.Load() }

// Resume runs the workload again, on the recovered engine and the same state, as the restarted program would. It has no
// crash, and returns when the workload has ended. If that fails, Resume ends the check. Only a check may call it.
// Consumers that the workload leaves open are closed without a commit. Resume fails after 200 000 records and calls of Do.
// Since the workload runs twice, it should create its topics with EnsureTopic.
func (t *Trial[S]) Resume() {
	t.Helper()
	if t.p.role != roleCheck {
		t.Fatal("only the check may call Resume")
	}
	t.p.run.resume(t.p)
}

// Expect fails the run unless the rules hold now. Only a check may call it, usually after Resume.
func (t *Trial[S]) Expect(rules ...Rule) {
	t.Helper()
	if t.p.role != roleCheck {
		t.Fatal("only the check may call Expect")
	}
	t.p.run.checkHistory(rules...)
}

const (
	seedVariable = "RUNNEL_TORTURE_SEED"
	maxSteps     = 5000
	// A seed modulo stepModulus is the step of the crash; 0: after the workload. So a replay needs no count of steps,
	// which varies from run to run.
	stepModulus = 10_000
	// From slowSyncSeeds on, the crash is a slowSync, and the seed modulo stepModulus is the number of that sync.
	slowSyncSeeds = stepModulus << 33
)

// campaign is one call of Torture.
type campaign struct {
	config      config
	bind        func() (workload, check func(*program) error) // to a new state
	replay      uint64                                        // the seed of all runs; 0: random ones
	replayFault stepFault                                     // that all runs have

	leftUndos string // see stepProbe.leftUndos

	skipsWaits bool // no call waits for its deadline, since that has stopped the time in a run

	steps, busySteps int        // the most of any run: all, and those up to its last progress
	syncs            syncCounts // of the run that has had the most, apart from those with a slow one
}

func newCampaign[S any](
	workload func(*Trial[S], stream.Client) error, check func(*Trial[S], stream.Client, *S), opts []Option,
) *campaign {
	return &campaign{config: newConfig(opts), bind: func() (_, _ func(*program) error) {
		s := new(S)
		trial := func(p *program) *Trial[S] {
			return &Trial[S]{p.tb, p, s, &lockedSource{Source: rand.NewPCG(p.run.seed, 1)}}
		}
		return func(p *program) error { return workload(trial(p), p.client) }, func(p *program) error {
			if check != nil {
				check(trial(p), p.client, s)
			}
			return nil
		}
	}}
}

// readVariables makes all runs repeat the run that the environment names, if any.
func (c *campaign) readVariables(t *testing.T) {
	t.Helper()
	if text := os.Getenv(seedVariable); text != "" {
		var err error
		if c.replay, err = strconv.ParseUint(text, 10, 64); err != nil || c.replay == 0 {
			t.Fatalf("streamtest: %s is %q; it must be the number that a failure has printed", seedVariable, text)
		}
	}
	if text := os.Getenv(faultVariable); text != "" && c.config.stepFaults {
		var ok bool
		if c.replayFault, ok = parseStepFault(text); !ok {
			t.Fatalf("streamtest: %s is %q; it must be the text that a failure has printed", faultVariable, text)
		}
	}
}

// nextSeed chooses the seed of a run, and with it the crash. It prefers the busy steps, because a workload may commit for a long time
// while it is idle. It goes a little beyond the known steps, because other runs may be longer.
func (c *campaign) nextSeed(first bool) uint64 {
	seed, steps := (1+uint64(rand.Uint32()))*stepModulus, c.steps
	switch {
	case c.replay != 0:
		return c.replay
	case first || rand.N(50) == 0:
		return seed
	case c.syncs.all > 0 && rand.N(4) == 0:
		return slowSyncSeeds + seed + uint64(c.syncs.draw())
	case c.config.faults && rand.N(3) == 0: // an early crash would come before most faults, or before their effects
		return seed + maxSteps
	case rand.N(4) > 0:
		steps = min(steps, c.busySteps+10)
	}
	return seed + uint64(1+rand.N(min(steps+1, maxSteps)))
}

// run returns the report of the first run that fails, or "".
func (c *campaign) run(t *testing.T, runs int) string {
	t.Helper()
	failure := c.runUntilFailure(t, runs)
	if failure == "" {
		fmt.Fprint(os.Stderr, c.leftUndos) // without -v, the output of a test that passes is hidden
		return ""
	}
	return c.leftUndos + failure
}

func (c *campaign) runUntilFailure(t *testing.T, runs int) string {
	t.Helper()
	leaks := 0
	skips := 0
	for i := range runs {
		r := newTortureRun(c, c.nextSeed(i == 0 || c.replayFault.name != ""), c.replayFault)
		hasPassed := r.passes(t)
		if i == 0 && r.steps != nil {
			c.leftUndos = r.steps.leftUndos(t.Name())
		}
		if !hasPassed {
			return fmt.Sprintf("Torture: run %d of %d failed\n%s%s", i+1, runs, r.report(), r.replayLine(t))
		}
		if r.isGivenUp {
			leaks++
			continue
		}
		if c.replayFault.name != "" && !r.steps.hasStruck() {
			return fmt.Sprintf("Torture: the workload has not reached %v, which %s names", c.replayFault.at, faultVariable)
		}
		if i == 0 && r.steps != nil && c.replay == 0 && c.replayFault.name == "" && !r.skipped.Load() {
			if failure := c.runStepFaults(t, r.steps.calls); failure != "" {
				return failure
			}
		}
		c.steps, c.busySteps = max(c.steps, r.first.steps), max(c.busySteps, r.first.busySteps)
		if syncs := r.syncs.count(); syncs.all > c.syncs.all && r.crash != slowSync {
			c.syncs = syncs
		}
		if r.leaked {
			leaks++
		}
		if r.skipped.Load() {
			skips++
		}
	}
	t.Logf("Torture: %d runs passed and %d were skipped, with crashes among %d steps", runs-skips, skips, c.steps)
	if c.steps >= maxSteps {
		t.Logf("Torture: no crash came after step %d; a shorter workload is tested better", maxSteps)
	}
	if leaks > 0 {
		t.Logf("Torture: %d runs left goroutines that ignore t.Context; they stay blocked", leaks)
	}
	if skips == runs {
		t.SkipNow()
	}
	return ""
}

// passes performs a run, and reports whether all has gone well.
func (r *tortureRun) passes(t *testing.T) bool {
	t.Helper()
	failedBefore := t.Failed()
	r.inBubble(t)
	if t.Failed() && !failedBefore {
		r.fail("the run has failed the test instead of its Trial, so even an error after the crash counts")
	}
	return !r.failed()
}

func (r *tortureRun) replayLine(t *testing.T) string {
	variables := fmt.Sprintf("%s=%d", seedVariable, r.seed)
	if r.steps != nil && r.steps.fault.name != "" {
		variables += fmt.Sprintf(" %s=%s", faultVariable, r.steps.fault.encode())
	}
	return "replay: " + replayCommand(t, variables)
}

// replayCommand returns the command that runs only the test t, with these assignments of environment variables.
func replayCommand(t testing.TB, variables string) string {
	pattern := strings.NewReplacer("/", "$/^", "'", ".").Replace(regexp.QuoteMeta(t.Name()))
	return fmt.Sprintf("%s go test -run '^%s$'", variables, pattern)
}
