package streamtest

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/test/history"
)

// The roles of a program, as reports name them.
const (
	roleWorkload = "the workload"
	roleResumed  = "the resumed workload"
	roleCheck    = "the check"
)

const (
	workloadIdle, checkIdle = 2 * time.Minute, time.Hour
	idleSamples             = 8 // of the progress, in one idle timeout
	hangTimeout             = time.Hour
	failingDiskTime         = time.Second
	failingDiskCalls        = 200     // after which the kill comes earlier
	spinCalls               = 2000    // without progress or passing time, after which calls are slowed down
	deadCalls               = 1000    // after which a call of a stopped program ends its goroutine
	maxProgress             = 200_000 // of a program that has no crash to end it
)

// program is one call of a workload or a check, with the goroutines that it starts.
type program struct {
	run      *tortureRun
	role     string
	tb       *trialTB
	client   *history.Session
	instance atomic.Pointer[instance]
	ctx      context.Context
	cancel   context.CancelFunc

	idleTimeout   atomic.Int64
	hasOwnTimeout atomic.Bool  // Trial.SetIdleTimeout has set it
	parts         atomic.Int64 // running goroutines
	resuming      atomic.Int64
	failed        atomic.Bool
	faulted       atomic.Bool   // it has had a fault of WithFaults, after which it may give up
	aborted       atomic.Bool   // there is no point in waiting for the other parts
	lingers       atomic.Bool   // a slow sync has failed, and the other parts go on until the power is cut
	wake          chan struct{} // tells the supervisor that something has changed
	unblock       chan struct{} // closed when the calls of a stopped program may go on to fail

	// mu comes after the disk's lock for operations, and before the history's.
	mu               sync.Mutex
	stopped          bool
	place            string // of the crash or the disk's failure; "": not reached
	steps, busySteps int
	effects          int
	stepProgress     int // at the last step
	lateCalls        int // since it was stopped, or its disk failed
	spin             struct {
		calls, progress int
		at              time.Time
	}
}

func (r *tortureRun) newProgram(role string) *program {
	p := &program{run: r, role: role, wake: make(chan struct{}, 1), unblock: make(chan struct{})}
	p.tb = &trialTB{TB: r.t, p: p}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.instance.Store(r.current.Load())
	p.client = r.history.h.Wrap(p.instance.Load().eng)
	p.client.OnCall, p.client.Observer = p.onCall, role == roleCheck
	p.setIdleTimeout(workloadIdle)
	if role == roleCheck {
		p.setIdleTimeout(checkIdle)
	}
	return p
}

func (p *program) setIdleTimeout(d time.Duration) {
	p.idleTimeout.Store(int64(d))
	p.notify()
}

func (p *program) notify() { chans.Signal(p.wake) }

func (p *program) abort() {
	if !p.lingers.Load() {
		p.aborted.Store(true)
	}
	p.notify()
}

// excused reports whether the program's failures no longer count.
func (p *program) excused() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stopped || p.place != "" || p.faulted.Load()
}

func (p *program) fail(format string, args ...any) {
	if !p.excused() {
		p.failed.Store(true)
		p.run.fail(fmt.Sprintf(format, args...))
	}
}

// start runs a part of the program.
func (p *program) start(fn func() error) {
	p.parts.Add(1)
	go func() {
		defer p.notify()
		defer p.parts.Add(-1)
		defer p.recoverPanic()
		if err := fn(); err != nil && (p.ctx.Err() == nil || !errors.Is(err, context.Canceled)) {
			p.fail("%s returned: %v", p.role, err)
			p.abort()
		}
	}()
}

// recoverPanic is deferred on the program's goroutines.
func (p *program) recoverPanic() {
	if v := recover(); v != nil {
		p.fail("%s panicked: %v\n%s", p.role, v, debug.Stack())
		p.abort()
	}
}

// await waits until all parts have returned or interrupt is true. It returns false if limit passes first.
func (p *program) await(limit time.Duration, interrupt func() bool) bool {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	for p.parts.Load() > 0 && !interrupt() {
		select {
		case <-p.wake:
		case <-timer.C:
			return false
		}
	}
	return true
}

// supervise runs fn until the program has ended, crashed or hung.
func (p *program) supervise(fn func(*program) error) {
	p.start(func() error { return fn(p) })
	began := time.Now()
	for seen, since := 0, began; ; {
		idle := p.idleTimeout.Load()
		p.await(time.Duration(idle/idleSamples), func() bool { return p.aborted.Load() || p.idleTimeout.Load() != idle })
		if p.parts.Load() == 0 || p.aborted.Load() {
			return
		}
		p.mu.Lock()
		progress := p.progress()
		p.mu.Unlock()
		isWaiting := !p.hasOwnTimeout.Load() && time.Now().Before(p.run.steps.busyUntil(began))
		if progress != seen || p.resuming.Load() > 0 || isWaiting {
			seen, since = progress, time.Now()
		} else if limit := time.Duration(p.idleTimeout.Load()); time.Since(since) >= limit {
			fmt.Fprintf(p.run, "%s was idle for %v, so its context has ended; see Trial.SetIdleTimeout", p.role, limit)
			break
		}
	}
	p.cancel()
	if !p.await(hangTimeout, p.aborted.Load) {
		p.faulted.Store(false) // no fault excuses that
		p.fail("%s hangs: it has not returned %v after its context ended\n%s", p.role, hangTimeout, programStacks())
		p.abort()
	}
}

// finish ends what is left of the program after supervise, and runs its cleanups.
func (p *program) finish() {
	if p.aborted.Load() {
		p.stop()
	}
	p.cancel()
	close(p.unblock)
	forever := func() bool { return false }
	p.await(exitGrace, forever)
	for fn := p.tb.nextCleanup(); fn != nil; fn = p.tb.nextCleanup() {
		p.start(func() error { fn(); return nil })
		p.await(exitGrace, forever)
	}
	p.stop()
	select { // a Do that began before the crash completes
	case p.run.stateLock <- struct{}{}:
		<-p.run.stateLock
	case <-time.After(hangTimeout):
		p.run.fail("the function of a Do or View hangs; it must not call them again")
	}
}

// stop freezes the state for this program. For the first workload it is the crash.
func (p *program) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopLocked()
}

func (p *program) stopLocked() {
	if p.role == roleWorkload {
		p.instance.Load().halt()
		p.client.Stop()
	}
	p.stopped = true
	p.lingers.Store(false)
	p.abort()
}

// progress returns a count that grows with the program's calls of Do and its client's progress. The caller must hold mu.
func (p *program) progress() int { return p.effects + p.client.Progress() }

// step counts a step of the first workload, and crashes the workload if this is the run's crash step.
func (p *program) step(place func() string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.role != roleWorkload || p.stopped || p.place != "" {
		return
	}
	p.steps++
	if n := p.progress(); n != p.stepProgress {
		p.stepProgress, p.busySteps = n, p.steps
	}
	if p.steps < p.run.crashStep() {
		return
	}
	p.place = place()
	if p.run.crash != diskFailure {
		p.stopLocked()
		return
	}
	p.failDisk()
}

// failDisk lets nothing more reach the disk, and has the program stopped after failingDiskTime.
func (p *program) failDisk() {
	p.instance.Load().disk.Halt(syscall.EIO)
	time.AfterFunc(failingDiskTime, p.stop)
}

// crashNow is the crash of a run whose seed names no step.
func (p *program) crashNow(place string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.place = place
	p.stopLocked()
}

// useState implements Do and View. A change counts as made once it has found the program alive.
func (p *program) useState(changes bool, fn func()) error {
	p.onCall()
	p.run.stateLock <- struct{}{}
	defer func() { <-p.run.stateLock }()
	if changes {
		p.step(func() string { return "before Do (" + p.tb.caller() + ")" })
	}
	p.mu.Lock()
	stopped := p.stopped
	if changes && !stopped {
		p.effects++
		p.client.Effect("Do")
	}
	p.mu.Unlock()
	if stopped {
		return errKilled
	}
	fn()
	if changes {
		p.step(func() string { return "after Do (" + p.tb.caller() + ")" })
	}
	return nil
}

// onCall deals with loops that would never end, or never let virtual time pass. It also sets the faults of WithFaults.
func (p *program) onCall() {
	p.mu.Lock()
	if p.stopped || p.place != "" {
		if p.lateCalls++; p.lateCalls == failingDiskCalls {
			p.stopLocked()
		}
	}
	stopped := p.stopped
	late := p.lateCalls
	progress := p.progress()
	if progress != p.spin.progress || time.Now().After(p.spin.at) {
		p.spin.calls, p.spin.progress = 0, progress
	}
	var pause time.Duration
	if p.spin.calls++; p.spin.calls > spinCalls {
		pause = time.Microsecond << min(p.spin.calls-spinCalls, 20)
	}
	p.spin.at = time.Now().Add(pause)
	p.mu.Unlock()
	switch {
	case stopped && late > deadCalls:
		runtime.Goexit()
	case stopped:
		<-p.unblock
	case progress > maxProgress:
		if p.role != roleWorkload {
			p.fail("%s does not end: it has passed %d records and calls of Do", p.role, maxProgress)
		}
		p.stop()
	case pause > 0:
		time.Sleep(pause)
	case p.role == roleWorkload && p.run.faults != nil:
		p.run.faults.onCall(p)
	}
}

var libraryOnly = regexp.MustCompile(`created by (github.com/(runnelmq/runnel/internal|cockroachdb)|testing|runtime)`)

// programStacks returns the stacks of this bubble's goroutines, without the engine's own.
func programStacks() string {
	return strings.Join(slices.DeleteFunc(stacksByBubble()[currentBubble()], libraryOnly.MatchString), "\n\n")
}
