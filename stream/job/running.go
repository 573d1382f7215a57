package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A call that has to wait returns an error, and in an errgroup that error cancels the steps beside it. A wait must not cut those steps
// short, so such a call returns only once no other step runs.

// handlerFunction is on the stack of a handler's own goroutine, and stepFunction is on the stack of a step's function.
const (
	handlerFunction = "github.com/runnelmq/runnel/stream/job.(*handlerRun).run"
	stepFunction    = "github.com/runnelmq/runnel/stream/job.(*call).callStep"
)

// enterStep counts a step as running, or returns an error if its function must not be called. The caller must call leaveStep, also after
// an error.
func (c *call) enterStep() error {
	if err := c.checkLimits(); err != nil || c.isInStep {
		return err
	}
	if client.IsStopping(c.ctx) {
		if c.isInStep = usercode.CalledBy(stepFunction); c.isInStep { // it has not been given the context of that step
			return nil
		}
		return c.wait(pause{until: c.now(), keepsSlot: true, isStop: true})
	}

	c.mu.Lock()
	c.isRunning = !c.mu.pause.isSet
	if c.isRunning {
		c.mu.running++
	}
	c.mu.Unlock()
	if !c.isRunning {
		return c.decisionForCall()
	}
	return nil
}

// callStep calls the function of a step.
func (c *call) callStep(ctx context.Context, fn func(context.Context) error) error {
	step := &stepContext{Context: ctx, call: c}
	c.steps.enter(step)
	defer c.steps.leave(step)
	c.began = c.now().UnixMilli()
	c.past.source.BeginStep(client.RunningStep{Name: c.name, Began: c.began})
	if c.watcher != nil {
		return c.watcher.runStep(c, func() error { return fn(step) })
	}
	return fn(step)
}

// outermost returns the step that the call is inside, or else the call itself.
func (c *call) outermost() *call { return cmp.Or(c.outerStep, c) }

// leaveStep stops counting the step as running. If it was the last one, the calls in awaitRunningSteps return.
func (c *call) leaveStep() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isRunning {
		return
	}
	c.isRunning = false
	c.mu.running--
	if c.mu.running == 0 && c.mu.noneRuns != nil {
		close(c.mu.noneRuns)
		c.mu.noneRuns = nil
	}
}

// decisionForCall returns the decision that holds for the call, or nil.
func (c *call) decisionForCall() error {
	decided := c.decision()
	if decided == nil || (c.isInShieldedStep && errors.Is(decided, stream.ErrLeaseLost)) { // a cancel has cut another step
		return nil
	}
	if c.isInStep = c.isInStep || usercode.CalledBy(stepFunction); c.isInStep {
		return c.decisionInStep(c.outerStep)
	}
	return c.decision()
}

// decisionInStep is decision for a call inside a step. Such a call proceeds unless the attempt has failed, or an earlier call inside the
// same step has to wait. step is nil if the call was not given the step's context, and then matches every step.
func (a *attempt) decisionInStep(step *call) error {
	a.mu.Lock()
	goesOn := a.mu.failure == nil && !slices.ContainsFunc(a.mu.pausedSteps, func(paused *call) bool {
		return paused == step || paused == nil || step == nil
	})
	a.mu.Unlock()
	if goesOn {
		return nil
	}
	return a.decision()
}

// isLettingStepsEnd reports whether the attempt will wait once its running steps have ended. The caller must hold mu.
func (a *attempt) isLettingStepsEnd() bool {
	if sabotage.On(sabotage.WaitCutsSteps) && !a.mu.pause.keepsSlot {
		return false
	}
	return a.mu.running > 0 && a.mu.pause.isSet && a.mu.failure == nil
}

// awaitRunningSteps delays the error of a call until the running steps have ended, if the attempt is about to wait. Inside a step that
// would deadlock, so there awaitRunningSteps returns at once, and marks the step as having to wait.
func (c *call) awaitRunningSteps(err error) {
	c.mu.Lock()
	if !c.isLettingStepsEnd() {
		c.mu.Unlock()
		return
	}
	if c.isInStep || usercode.CalledBy(stepFunction) {
		if kafka.UsesNoAttempt(err) && !slices.Contains(c.mu.pausedSteps, c.outerStep) {
			c.mu.pausedSteps = append(c.mu.pausedSteps, c.outerStep)
		}
		c.mu.Unlock()
		return
	}

	if c.mu.noneRuns == nil {
		c.mu.noneRuns = make(chan struct{})
	}
	noneRuns := c.mu.noneRuns
	c.mu.heldBack = cmp.Or(c.mu.heldBack, c)
	c.mu.Unlock()
	warning := time.AfterFunc(longHold, func() {
		c.queue.logger.Warn("job waits for its running steps to end before it suspends; no step may wait for the goroutine of this call",
			c.logAttrs("call", c.note)...)
	})
	defer warning.Stop()
	select {
	case <-noneRuns:
	case <-c.ctx.Done():
	}
}

// nameHeldBackCall adds the call that waits in awaitRunningSteps, if there is one, to the error of a step that has timed out. The step may
// have been waiting for the goroutine of that call.
func (a *attempt) nameHeldBackCall(err error) error {
	a.mu.Lock()
	held := a.mu.heldBack
	a.mu.Unlock()
	if held == nil {
		return err
	}
	return fmt.Errorf("%w; the step has timed out while it held back %s %.100q, which returns only when no step runs",
		err, held.verb, held.name)
}

// longHold is the time after which awaitRunningSteps may be in a deadlock with a step.
const longHold = time.Minute

// decisionForEnd is decision for Finish and Continue. Like any call, they return the error of a wait only when the steps have ended.
func (a *attempt) decisionForEnd(ctx context.Context, verb string) error {
	err := a.decision()
	if err != nil {
		a.newCall(usercode.OrBackground(ctx), verb, "").awaitRunningSteps(err)
	}
	return err
}

// isSequential reports whether the call is on the handler's own goroutine, with no other step beside it.
func (c *call) isSequential() bool {
	c.mu.Lock()
	others := c.mu.running
	if c.isRunning {
		others--
	}
	c.mu.Unlock()
	return others == 0 && !c.isInStep && usercode.CalledBy(handlerFunction)
}
