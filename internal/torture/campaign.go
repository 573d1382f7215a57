package torture

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/stream"
)

// campaign is all runs for one service.
type campaign struct {
	config Config
	clock  clock
	ports  ports
}

// Run tries faults until one finds a mistake, or Config.MaxRuns have passed. An error means that there is no verdict: the configuration is
// wrong, the service does not work without faults, its output varies, or a fault has never fired. Nothing of the runs is left when Run
// returns, also if ctx has ended.
func Run(ctx context.Context, config Config) (*Report, error) {
	config, err := config.withDefaults()
	if err != nil {
		return nil, err
	}
	c := &campaign{config: config}
	defer c.ports.close()
	// The clock has to outlive ctx, since a run needs it to stop.
	clockCtx, stopClock := context.WithCancel(context.Background())
	var ticking sync.WaitGroup
	ticking.Go(func() { c.clock.run(clockCtx, config.IsVirtual) })
	defer ticking.Wait()
	defer stopClock()

	report := &Report{spell: config.Spell}
	b, err := c.runClean(ctx, report)
	if err != nil {
		return nil, err
	}
	faults := b.plan(config.Without)
	if config.Only != nil {
		faults = []Fault{*config.Only}
	}
	if len(faults) == 0 {
		return nil, errors.New("there is no fault to try: all kinds are left out, or the service neither produces nor commits")
	}
	report.Planned = len(faults)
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

// runClean makes the two clean runs.
func (c *campaign) runClean(ctx context.Context, report *Report) (*baseline, error) {
	c.showProgress(0, 0)
	var results [2]*result
	err := c.each(ctx, len(results), func(ctx context.Context, i int) (err error) {
		results[i], err = c.executeClean(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	first := results[0]
	if err := c.compareClean(first.output, results[1].output); err != nil {
		return nil, err
	}

	c.noteBlindSpots(first, report)
	if left := shortfall(first.committed, first.inputEnds); left > 0 && first.group != "" {
		report.notef("Without a fault, the group %q leaves %d of %d input records uncommitted, so it reads them again after each restart. "+
			"That has made the clean runs wait for %s.", first.group, left, sum(first.inputEnds), c.config.Spell(SettingPatience))
	}
	if first.isLeaking {
		report.notef("The service has not returned %v after its context ended. That makes each crash slow.", returnTime)
	}
	return newBaseline(first, results[1]), nil
}

// noteBlindSpots notes the topics in which the comparison cannot find a lost record.
func (c *campaign) noteBlindSpots(clean *result, report *Report) {
	if c.config.HasCheck {
		return
	}
	var empty, unjudged []string
	for _, topic := range c.config.Outputs {
		if clean.evidence.Written[topic] == 0 {
			empty = append(empty, topic)
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(clean.evidence.Written)) {
		if _, isReadAgain := clean.delivered[stream.TopicPartition{Topic: topic}]; !isReadAgain && !slices.Contains(c.config.Outputs, topic) {
			unjudged = append(unjudged, topic)
		}
	}
	if len(empty) > 0 {
		report.notef("The input leads to no record in %q, so the writes there are not tested.", empty)
	}
	if len(unjudged) > 0 {
		report.notef("The service also writes to %q. A record that is lost there counts only if %s has the topic.",
			unjudged, c.config.Spell(SettingOutput))
	}
}

// executeClean makes a clean run, and returns an error unless the service has done its work in it.
func (c *campaign) executeClean(ctx context.Context) (*result, error) {
	res, err := c.execute(ctx, nil, nil)
	if err != nil {
		return nil, err
	}
	if problem := c.problemOfClean(res); problem != "" {
		return nil, res.withClues(fmt.Errorf("without any fault, %s", problem), c.config)
	}
	return res, nil
}

// problemOfClean returns "" if a clean run can serve as the baseline.
func (c *campaign) problemOfClean(res *result) string {
	config := &c.config
	name := config.Spell
	unread := shortfall(res.delivered, res.inputEnds)
	switch {
	case res.ending == endExiting && res.lastExit != nil:
		return fmt.Sprintf("the service exits again and again: %v", res.lastExit)
	case res.ending == endExiting:
		return "the service exits again and again before it has committed its input"
	case res.ending == endRestless && len(res.events) > 0:
		return fmt.Sprintf("the service is still at work after %v, which is %d times %s.\nThe last that it has done: %v",
			runLimit*config.Patience, runLimit, name(SettingPatience), res.events[len(res.events)-1])
	case !res.hasConnected:
		return fmt.Sprintf("the service has not connected to the address that it was given in %v; if it starts slowly, raise %s",
			config.Patience, name(SettingPatience))
	case config.Group != "" && !slices.Contains(res.groups, config.Group):
		return fmt.Sprintf("the service has not used the group %q; its groups are %q", config.Group, res.groups)
	case unread > 0 && !res.hasCommitted:
		return fmt.Sprintf("the service has not fetched %d of the %d records in %q", unread, sum(res.inputEnds), config.inputTopics())
	case res.checkErr != nil:
		return fmt.Sprintf("%s fails: %v\nIf that is because the service does its work over %v after it commits, raise %s.",
			name(SettingCheck), res.checkErr, config.Quiet, name(SettingQuiet))
	case !config.HasCheck && len(res.output.records) == 0 && len(res.evidence.Written) > 0:
		return fmt.Sprintf("the service has committed no record to %q.", config.Outputs)
	case !config.HasCheck && len(res.output.records) == 0:
		return fmt.Sprintf("the service has committed no record to %q.\nIf it writes over %v after it commits its input, raise %s.",
			config.Outputs, config.Quiet, name(SettingQuiet))
	}
	return ""
}

// withClues adds to an error what the broker has seen of topics, and the service's log.
func (res *result) withClues(err error, config Config) error {
	var clues strings.Builder
	if res.evidence.Closed != nil {
		reason := strings.ReplaceAll(res.evidence.Closed.Error(), "wire.Options.TLS is not set", "this broker has none")
		fmt.Fprintf(&clues, "\nA connection has failed: %s.", reason)
	}
	for _, topic := range slices.Sorted(maps.Keys(res.evidence.Missing)) {
		if res.evidence.Written[topic] == 0 {
			fmt.Fprintf(&clues, "\nIt has asked for the topic %q, which did not exist. %s creates it.", topic, config.Spell(SettingOtherTopics, topic))
		}
	}
	for _, group := range slices.Sorted(maps.Keys(res.evidence.Groups)) {
		fmt.Fprintf(&clues, "\nIts group %q reads %q.", group, res.evidence.Groups[group].Topics)
	}
	if written := slices.Sorted(maps.Keys(res.evidence.Written)); len(written) > 0 {
		fmt.Fprintf(&clues, "\nIt has written to %q.", written)
	}
	if res.log != "" {
		fmt.Fprintf(&clues, "\nIts last output:\n%s", res.log)
	}
	return fmt.Errorf("%w%s", err, clues.String())
}

// compareClean returns an error with advice if two runs without a fault have different outputs.
func (c *campaign) compareClean(first, second multiset) error {
	if c.config.HasCheck || second.differenceFrom(first).isEmpty() {
		return nil
	}
	text := "two runs without a fault have different outputs, so a missing record would prove nothing."
	if only := first.beyond(second); len(only) > 0 {
		text += "\nOnly one has " + quoteFirst(only) + "."
	}
	if only := second.beyond(first); len(only) > 0 {
		text += "\nOnly the other has " + quoteFirst(only) + "."
	}
	if parts := partsToIgnore(first, second, c.config.Ignore); parts != nil {
		return fmt.Errorf("%s\nThey are equal with %s.", text, c.config.Spell(SettingIgnore, parts...))
	}
	return fmt.Errorf("%s\nJudge the runs with %s instead, for example by an id in each record. If records are late, raise %s.",
		text, c.config.Spell(SettingCheck), c.config.Spell(SettingQuiet))
}

// errFound ends the other runs after a finding.
var errFound = errors.New("another run has found a mistake")

// tryAll tries the first Config.MaxRuns faults, and fills in the report.
func (c *campaign) tryAll(ctx context.Context, b *baseline, faults []Fault, report *Report) error {
	var mu sync.Mutex // guards the report, passed and misfires
	passed := map[Fault]bool{}
	var misfires []error
	runs := min(len(faults), c.config.MaxRuns)
	c.showProgress(0, runs)
	err := c.each(ctx, runs, func(ctx context.Context, i int) error {
		a, err := c.try(ctx, b, faults[i])
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		switch {
		case a.finding != nil:
			if report.Finding == nil {
				report.Finding = a.finding
			}
			return errFound
		case a.misfire != nil:
			misfires = append(misfires, a.misfire)
		default:
			passed[a.fault] = true
			report.Passed++
		}
		c.showProgress(report.Passed+len(misfires), runs)
		return nil
	})
	if report.Finding != nil {
		return nil
	}
	report.Untried = untried(slices.DeleteFunc(faults, func(f Fault) bool { return passed[f] }))
	if err == nil && len(misfires) > 0 {
		err = fmt.Errorf("%d of %d faults have never fired, so the service has not passed. The first: %w", len(misfires), runs, misfires[0])
	}
	return err
}

// attempt is the outcome of a fault. It has passed if both finding and misfire are nil.
type attempt struct {
	fault   Fault // as it has fired
	finding *Finding
	misfire error // why it has never fired
}

// maxTries is how many runs a fault gets to fire.
const maxTries = 3

// try makes runs with a fault until it has fired.
func (c *campaign) try(ctx context.Context, b *baseline, fault Fault) (a attempt, _ error) {
	for range maxTries {
		res, err := c.execute(ctx, b, &fault)
		if err != nil {
			return a, err
		}
		if res.hasFired {
			finding, err := c.judge(ctx, b, fault, res)
			return attempt{fault: fault, finding: finding}, err
		}
		if res.misfire != nil {
			err := fmt.Errorf("%s: %w.\nIf the service cannot run twice, leave that out with %s.",
				fault.Describe(), res.misfire, c.config.Spell(SettingWithout, SecondInstanceKinds...))
			return attempt{misfire: res.withExit(err)}, nil
		}
		a.misfire = res.withExit(fmt.Errorf("%s: the service has not got that far in %d runs", fault.Describe(), maxTries))
		// The number of some steps varies, such as those that flush a buffer. The last of them then stands in.
		if reached := res.levels[fault.Series]; reached > 0 && c.config.Only == nil && res.isRight(&c.config) {
			fault.Mark = reached
		}
	}
	return a, nil
}

// withExit adds the last exit of the service and its log to an error.
func (res *result) withExit(err error) error {
	if res.lastExit != nil {
		err = fmt.Errorf("%w\nAn instance has exited: %v", err, res.lastExit)
	}
	if res.log != "" {
		err = fmt.Errorf("%w\nIts last output:\n%s", err, res.log)
	}
	return err
}

// isRight reports whether a run has the right output, or has passed the check.
func (res *result) isRight(config *Config) bool {
	if config.HasCheck {
		return res.checkErr == nil
	}
	d := res.difference
	return d.isEmpty() || (!config.ExactlyOnce && len(d.missing) == 0)
}

// judge returns nil if a run whose fault has fired is right.
func (c *campaign) judge(ctx context.Context, b *baseline, fault Fault, res *result) (*Finding, error) {
	if res.isRight(&c.config) {
		return nil, nil
	}
	// An output with the time in it can be equal in two runs that start together. So new records call for another clean run.
	if len(res.difference.foreign) > 0 && !c.config.HasCheck {
		again, err := c.executeClean(ctx)
		if err != nil {
			return nil, err
		}
		if err := c.compareClean(b.output, again.output); err != nil {
			return nil, err
		}
	}
	return newFinding(&c.config, b, fault, res), nil
}
