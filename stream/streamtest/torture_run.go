package streamtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/history"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

type crashKind string

const (
	processKill crashKind = "kill"
	powerCut    crashKind = "power cut"
	diskFailure crashKind = "disk failure"
	slowSync    crashKind = "disk failure and power cut" // see syncWatch
)

func (k crashKind) cutsPower() bool { return k == powerCut || k == slowSync }

const (
	stuckAfter  = time.Minute // of real time, after which a run prints its seed
	exitGrace   = time.Minute // of virtual time, for goroutines to end after their engine
	maxFailures = 10          // in a report
	maxLogLines = 30
)

// tortureRun is one run of Torture.
type tortureRun struct {
	campaign        *campaign
	seed            uint64
	crash           crashKind
	options         stream.Options
	workload, check func(*program) error
	faults          *randomFaults // nil: the run has none
	steps           *stepProbe    // nil without WithStepFaults

	t         *testing.T // of the bubble
	history   History
	stateLock chan struct{}            // a channel, so that virtual time passes while a goroutine waits for it
	current   atomic.Pointer[instance] // the last engine
	first     *program                 // the workload that crashes
	syncs     *syncWatch               // of that workload
	causes    []string
	leaked    bool
	isGivenUp bool // its goroutines stay blocked, and nothing else of it is valid
	skipped   atomic.Bool

	syncFailed atomic.Bool // see noteFailedSync

	mu            sync.Mutex
	failures, log []string
}

func crashKindOf(seed uint64) crashKind {
	if seed >= slowSyncSeeds {
		return slowSync
	}
	kinds := []crashKind{processKill, processKill, powerCut, powerCut, diskFailure}
	return kinds[rand.New(rand.NewPCG(seed, 0)).IntN(len(kinds))]
}

// crashStep returns the step at which the workload crashes, unless it has ended or crashed before.
func (r *tortureRun) crashStep() int {
	if step := int(r.seed % stepModulus); step != 0 && r.crash != slowSync {
		return step
	}
	return maxSteps
}

func newTortureRun(c *campaign, seed uint64, fault stepFault) *tortureRun {
	r := &tortureRun{campaign: c, seed: seed, crash: crashKindOf(seed), options: c.config.o}
	// A workload that gives up at a fault would rarely come to a late sync.
	if c.config.faults && seed%stepModulus != 0 && r.crash != slowSync {
		r.faults = newRandomFaults(seed)
	}
	if c.config.stepFaults {
		r.steps = newStepProbe(r, fault)
	}
	if fault.name == faultPowerCut {
		r.crash = powerCut
	}
	r.workload, r.check = c.bind()
	r.history.h.KeepsOffsets = r.options.OffsetRetention == 0
	if r.options.Logger == nil {
		r.options.Logger = slog.New(slog.NewTextHandler(r, &slog.HandlerOptions{Level: slog.LevelWarn}))
	}
	r.options.Events.PartitionState = func(tp stream.TopicPartition, s stream.PartitionState, err error) {
		if s == stream.PartitionFailed { // its recovery may cut off what was not synced
			r.history.AllowUnsyncedLoss()
		}
		if event := c.config.o.Events.PartitionState; event != nil {
			event(tp, s, err)
		}
	}
	return r
}

// inBubble performs the run. It prints the seed itself in the cases in which it does not return.
func (r *tortureRun) inBubble(t *testing.T) {
	watchdog := time.AfterFunc(stuckAfter, func() {
		fmt.Fprintf(os.Stderr, "Torture: a run has taken %v. Virtual time stands still while a goroutine spins.\n%s\n",
			stuckAfter, r.replayLine(t))
	})
	defer watchdog.Stop()
	returned := false
	defer func() {
		v := recover()
		if r.leaked = strings.Contains(fmt.Sprint(v), "blocked goroutines remain"); returned || r.leaked {
			return
		}
		if strings.Contains(fmt.Sprint(v), "within a synctest bubble") {
			t.Fatal("streamtest: Torture makes its own bubbles; call it outside of Run and synctest.Test")
		}
		t.Log(r.replayLine(t))
		if v != nil { // otherwise the race detector has failed the test
			panic(v)
		}
	}()
	stall := inBubble(t, cmp.Or(r.campaign.config.stallLimit, stallLimit), func(t *testing.T) {
		r.t, r.stateLock = t, make(chan struct{}, 1)
		r.perform()
		time.Sleep(exitGrace)
		if r.steps != nil && r.steps.isLearning && !r.failed() {
			r.steps.replayLater()
		}
	})
	returned = true
	if stall == "" {
		return
	}
	// The kit's own wait for a deadline has stopped the time, which is no fault of the program.
	if in := r.current.Load(); in != nil && in.faults.isWaiting.Load() {
		r.campaign.skipsWaits = true
		r.isGivenUp = true
		return
	}
	t.Fatalf("Torture: %s\n%s", stall, r.replayLine(t))
}

func (r *tortureRun) perform() {
	if !r.open(vfs.NewSim(r.seed), "open the engine") {
		return
	}
	image := r.runAndCrash()
	if r.failed() || r.skipped.Load() || !r.open(image, "open the engine after the crash") {
		return
	}
	defer func() { r.current.Load().kill() }()
	recovered := r.checkHistory()
	if r.failed() {
		return
	}
	if r.steps != nil {
		r.steps.reviveWorkflow()
	}
	check := r.newProgram(roleCheck)
	check.supervise(r.check)
	check.finish()
	r.current.Load().faults.liftAll()
	if !r.reopenIfClosed() {
		return
	}
	if final := r.checkHistory(); r.failed() && final != nil {
		r.causes = r.history.h.Diagnose(r.first.client, recovered, final)
	}
}

func (r *tortureRun) open(disk *vfs.Sim, what string) bool {
	in, err := openInstance(disk, r.options, new(witness.Witness))
	if err != nil {
		r.fail(fmt.Sprintf("cannot %s: %v", what, err))
		return false
	}
	if r.steps != nil {
		internals.Broker(in.eng).Injection.Steps = r.steps
	}
	r.current.Store(in)
	return true
}

// reopenIfClosed makes up for a program that closes its client when it is done.
func (r *tortureRun) reopenIfClosed() bool {
	in := r.current.Load()
	if _, err := in.eng.Admin().Topics(context.Background()); !errors.Is(err, stream.ErrClosed) {
		return true
	}
	in.kill()
	in.faults.liftAll()
	r.noteFailedSync()
	return r.open(in.disk.Crash(), "open the engine that the program has closed")
}

// runAndCrash runs the workload up to its crash, and returns what is left of the disk.
func (r *tortureRun) runAndCrash() *vfs.Sim {
	in, p := r.current.Load(), r.newProgram(roleWorkload)
	r.first = p
	r.syncs = watchSyncs(p)
	if r.faults != nil {
		r.faults.watchDeadlines(p)
	}
	synctest.Wait() // for the background operations after Open, which would shift the steps
	in.onOp(func(op vfs.Op) { p.step(func() string { return "after " + op.String() }) })
	p.supervise(r.workload)
	p.stop()
	in.kill()
	p.finish()
	in.faults.liftAll()
	r.noteFailedSync()
	if !r.crash.cutsPower() {
		return in.disk.Crash()
	}
	r.history.AllowUnsyncedLoss()
	if r.crash == slowSync {
		return in.disk.Cut(vfs.Cut{})
	}
	return in.disk.Cut(vfs.Cut{Seed: r.seed, Keep: -1})
}

// noteFailedSync tells the history if a sync has failed since the last call. The engine's event is not enough, because
// a crash or a check can come between the sync and that event.
func (r *tortureRun) noteFailedSync() {
	if r.current.Load().syncFailed.Swap(false) {
		r.syncFailed.Store(true)
		r.history.AllowUnsyncedLoss()
	}
}

// resume runs the workload again, for Trial.Resume. It is called on a goroutine of the check.
func (r *tortureRun) resume(check *program) {
	check.resuming.Add(1)
	defer check.resuming.Add(-1)
	p := r.newProgram(roleResumed)
	p.tb.Cleanup(func() { // the last one: the process ends, and commits nothing more
		p.stop()
		p.client.CloseConsumers(p.ctx)
	})
	p.supervise(r.workload)
	p.finish()
	if p.failed.Load() || r.skipped.Load() || !r.reopenIfClosed() {
		runtime.Goexit()
	}
	if in := r.current.Load(); check.instance.Swap(in) != in {
		check.client.Client = in.eng
	}
}

// checkHistory fails the run for each finding of the history. It returns what it has read, or nil if it cannot read the log.
func (r *tortureRun) checkHistory(rules ...Rule) *history.Snapshot {
	r.noteFailedSync()
	s, err := r.history.check(context.Background(), r.current.Load().eng, rules)
	if err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			r.fail(line)
		}
	}
	return s
}

func (r *tortureRun) fail(text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.failures) < maxFailures && !slices.Contains(r.failures, text) {
		r.failures = append(r.failures, text)
	}
}

func (r *tortureRun) failed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.failures) > 0
}

// Write adds a line to the run's log.
func (r *tortureRun) Write(line []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.log = append(r.log[max(0, len(r.log)+1-maxLogLines):], string(line))
	return len(line), nil
}

// report describes a run that has failed and ended.
func (r *tortureRun) report() string {
	var b strings.Builder
	list := func(label string, items ...string) {
		for _, item := range items {
			fmt.Fprintf(&b, "%s: %s\n", label, strings.ReplaceAll(strings.TrimSpace(item), "\n", "\n    "))
		}
	}
	switch p := r.first; {
	case p == nil || p.failed.Load():
		list("crash", "none yet")
	case p.place != "":
		list("crash", fmt.Sprintf("%s at step %d, %s", r.crash, p.steps, p.place))
	case r.crash.cutsPower():
		list("crash", "power cut after the workload had ended")
	default:
		list("crash", "kill after the workload had ended")
	}
	if r.faults != nil {
		list("fault", r.faults.descriptions()...)
	}
	if r.steps != nil && r.steps.hasStruck() {
		list("fault", fmt.Sprintf(faultTexts[r.steps.fault.name]+", in job %q", r.steps.fault.at, r.steps.victim.ID))
	}
	list("failure", r.failures...)
	if r.steps == nil { // the guesses take the replay of a workflow for a mistake
		list("likely cause", r.causes...)
	}
	if r.first != nil && r.first.instance.Load().faults.hasExpiredEarly.Load() {
		list("note", earlyExpiryNote)
	}
	list("log", r.log...)
	return b.String()
}
