package job

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
)

// A call that has to wait returns an error, and in an errgroup that cancels the steps beside it. A retry and a stop are no reason to
// cut those short. So such a call returns only once no other step runs.

// These functions are on the stack of a handler's own goroutine, and on that of a step's function.
const (
	handlerFunction = "github.com/runnelmq/runnel/stream/job.(*attempt).run"
	stepFunction    = "github.com/runnelmq/runnel/stream/job.(*call).callStep"
)

// enterStep precedes the function of a step. leaveStep must follow, also after an error.
func (c *call) enterStep() error {
	if err := c.checkLimits(); err != nil || c.isInStep {
		return err
	}
	if client.IsStopping(c.ctx) {
		if c.isInStep = usercode.CalledBy(stepFunction); c.isInStep { // it has not been given the context of that step
			return nil
		}
		return c.pauseAfterSteps(pause{until: c.now(), keepsSlot: true, isStop: true})
	}

	c.mu.Lock()
	c.isRunning = !c.mu.pause.isSet
	if c.isRunning {
		c.mu.running++
	}
	c.mu.Unlock()
	if !c.isRunning {
		return c.decisionAfterSteps()
	}
	return nil
}

// callStep calls the function of a step.
func (c *call) callStep(ctx context.Context, fn func(context.Context) error) error {
	ctx = context.WithValue(ctx, stepKey{}, c.attempt)
	c.began = c.now().UnixMilli()
	c.past.source.BeginStep(client.RunningStep{Name: c.name, Began: c.began})
	if c.watcher != nil {
		return c.watcher.runStep(c, func() error { return fn(ctx) })
	}
	return fn(ctx)
}

// leaveStep is idempotent.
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

// pauseAfterSteps is wait for a pause that keeps the job's slot.
func (c *call) pauseAfterSteps(p pause) error {
	err := c.wait(p)
	c.awaitOtherSteps()
	return err
}

// decisionAfterSteps returns the decision that holds for the call, or nil.
func (c *call) decisionAfterSteps() error {
	if c.decision() == nil {
		return nil
	}
	if c.isInStep = c.isInStep || usercode.CalledBy(stepFunction); c.isInStep {
		return c.decisionInStep()
	}
	c.awaitOtherSteps()
	return c.decision()
}

// awaitOtherSteps returns at once unless the attempt has a pause that keeps its slot.
func (c *call) awaitOtherSteps() {
	c.leaveStep()
	if c.isInStep || usercode.CalledBy(stepFunction) {
		return
	}

	c.mu.Lock()
	if c.mu.running == 0 || !c.mu.pause.keepsSlot {
		c.mu.Unlock()
		return
	}
	if c.mu.noneRuns == nil {
		c.mu.noneRuns = make(chan struct{})
	}
	noneRuns := c.mu.noneRuns
	c.mu.Unlock()
	select {
	case <-noneRuns:
	case <-c.ctx.Done():
	}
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
