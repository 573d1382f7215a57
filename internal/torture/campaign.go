package torture

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// campaign is all runs for one service.
type campaign struct {
	config Config
	rules  verdict.Rules
	clock  clock
	ports  ports

	cleanProgress   cleanProgress
	orphansNeedTime atomic.Bool // see orphans
}

// Run tries faults until one finds a mistake, or Config.MaxRuns have passed. An error means that there is no verdict: the configuration is
// wrong, the service does not work without faults, its output varies, or a fault has never fired. Nothing of the runs is left when Run
// returns, also if ctx has ended.
func Run(ctx context.Context, config Config) (*Report, error) {
	config, err := config.withDefaults()
	if err != nil {
		return nil, err
	}
	c := &campaign{config: config, rules: config.rules()}
	defer c.ports.close()
	// The clock has to outlive ctx, since a run needs it to stop.
	clockCtx, stopClock := context.WithCancel(context.Background())
	var ticking sync.WaitGroup
	ticking.Go(func() { c.clock.run(clockCtx, config.IsVirtual) })
	defer ticking.Wait()
	defer stopClock()

	report := &Report{config: &c.config}
	b, err := c.runClean(ctx, report)
	if err != nil {
		return nil, err
	}
	faults := append(config.inputFaults(), b.Steps.Faults(config.Without)...)
	if config.Only != nil {
		faults = config.Only.Replays()
	}
	if len(faults) == 0 {
		return nil, errors.New("there is no fault to try: all kinds are left out, or the service neither produces nor commits")
	}
	report.Planned, report.Gaps = len(faults), config.gaps(b, faults)
	return report, c.tryAll(ctx, b, faults, report)
}

// each calls fn for 0 to n-1 in that order, Config.Parallel at a time. After the first error it ends the other calls, and returns that.
func (c *campaign) each(ctx context.Context, n int, fn func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	slots := make(chan struct{}, c.config.Parallel)
	var calls sync.WaitGroup
	for i := range n {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		calls.Go(func() {
			defer func() { <-slots }()
			if err := fn(ctx, i); err != nil {
				cancel(err)
			}
		})
	}
	calls.Wait()
	return context.Cause(ctx)
}

func (c *campaign) showProgress(tried, planned int) {
	if c.config.Progress != nil {
		c.config.Progress(tried, planned)
	}
}

// errFound ends the other runs after a finding.
var errFound = errors.New("another run has found a mistake")

// tryAll tries the first Config.MaxRuns faults, and fills in the report.
func (c *campaign) tryAll(ctx context.Context, b *baseline, faults []plan.Fault, report *Report) error {
	runs := min(len(faults), c.config.MaxRuns)
	for _, fault := range faults[:runs] {
		report.trials = append(report.trials, trial{planned: fault, fault: fault})
	}
	var mu sync.Mutex // guards the report and tried
	tried := 0
	c.showProgress(0, runs)
	err := c.each(ctx, runs, func(ctx context.Context, i int) error {
		began := time.Now()
		t, err := c.try(ctx, b, faults[i])
		if err != nil {
			return err
		}
		t.planned, t.took = faults[i], time.Since(began)
		mu.Lock()
		defer mu.Unlock()
		if t.outcome == found && report.Finding != nil { // the report has room for one
			return errFound
		}
		report.trials[i] = t
		if t.outcome == found {
			report.Finding = t.finding
			return errFound
		}
		tried++
		c.showProgress(tried, runs)
		return nil
	})
	report.Passed = len(report.trialsWith(passed))
	if report.Finding != nil {
		if advice := c.config.sharingAdvice(); advice != "" {
			report.notef("%s", advice)
		}
		return nil
	}
	report.noteLeftOver(faults)
	if misfires := report.trialsWith(misfired); err == nil && len(misfires) > 0 {
		err = fmt.Errorf("%d of %d faults have never fired, so the service has not passed. The first: %w",
			len(misfires), runs, misfires[0].misfire)
	}
	if err == nil && report.Passed == 0 {
		err = fmt.Errorf("no fault has fired, so the service has not passed. It has not reached %v", untried(report.Unreached)[0])
	}
	return err
}

// maxTries is how many runs a fault gets to fire.
const maxTries = 3

// try makes runs with a fault until it has fired.
func (c *campaign) try(ctx context.Context, b *baseline, fault plan.Fault) (trial, error) {
	t := trial{fault: fault, outcome: misfired}
	for range maxTries {
		res, err := c.execute(ctx, b, &fault)
		if err != nil {
			return t, err
		}
		if res.hasFired {
			finding, err := c.judge(ctx, b, res)
			if finding != nil {
				return trial{fault: fault, outcome: found, finding: finding}, err
			}
			return trial{fault: fault, outcome: passed, hasRepeats: res.HasRepeats(&c.rules, &b.Clean)}, err
		}
		if res.misfire != nil {
			err := fmt.Errorf("%s: %w.\nIf the service cannot run twice, leave that out with %s",
				fault.Describe(), res.misfire, c.config.Spell(verdict.SettingWithout, plan.SecondInstanceKinds...))
			t.misfire = res.withExit(err)
			return t, nil
		}
		if fault.IsAtDependency() && verdict.IsRight(&c.rules, &b.Clean, &res.Run) {
			return trial{fault: fault, outcome: unreached}, nil
		}
		t.misfire = res.withExit(fmt.Errorf("%s: the service has not got that far in %d runs", fault.Describe(), maxTries))
		// The number of some steps varies, such as those that flush a buffer. The last of them then stands in.
		if reached := res.steps.Levels[fault.Series]; reached > 0 && c.config.Only == nil && verdict.IsRight(&c.rules, &b.Clean, &res.Run) {
			fault.Mark = reached
		}
	}
	return t, nil
}

// withExit adds the last exit of the service and its output to an error.
func (res *result) withExit(err error) error {
	if res.lastExit != nil {
		err = fmt.Errorf("%w\nAn instance has exited: %v", err, res.lastExit)
	}
	if res.Log != "" {
		err = fmt.Errorf("%w\nIts last output:\n%s", err, res.Log)
	}
	return err
}

// judge returns nil if a run whose fault has fired is right.
func (c *campaign) judge(ctx context.Context, b *baseline, res *result) (*verdict.Finding, error) {
	finding := verdict.Judge(&c.rules, &b.Clean, &res.Run)
	// An output with the time in it can be equal in two runs that start together. So new records call for another clean run. So does
	// a new order, since two runs can agree on one by chance.
	if finding != nil && !c.config.HasCheck && (finding.Problem == verdict.Reorders || len(res.Output.DifferenceFrom(b.Output).Foreign) > 0) {
		again, err := c.executeClean(ctx)
		if err != nil {
			return nil, err
		}
		if err := verdict.CompareClean(&c.rules, b.Output, again.Output); err != nil {
			return nil, err
		}
	}
	return finding, nil
}
