package torture

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

// baseline is what the clean runs have shown.
type baseline struct {
	verdict.Clean
	delays
	// committed has the offsets of the group at their end. Some services never commit the last records of their input.
	committed map[stream.TopicPartition]int64
}

func newBaseline(first, second *result) *baseline {
	b := &baseline{
		Output: first.Output, Steps: plan.Common(first.steps, second.steps), Events: first.Events, Input: first.inputEnds,
		delays:    delays{max(first.commitDelay, second.commitDelay), max(first.writeDelay, second.writeDelay)},
		committed: map[stream.TopicPartition]int64{},
	}
	for tp, offset := range first.committed {
		b.committed[tp] = min(offset, second.committed[tp])
	}
	b.Commits = sum(b.committed) > 0
	return b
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
	if err := verdict.CompareClean(&c.rules, first.Output, results[1].Output); err != nil {
		return nil, err
	}

	if err := c.vetDependencies(ctx, first, report); err != nil {
		return nil, err
	}
	c.noteBlindSpots(first, report)
	if left := shortfall(first.committed, first.inputEnds); left > 0 && first.group != "" {
		report.notef("Without a fault, the group %q leaves %d of %d input records uncommitted, so it reads them again after each restart. "+
			"That has made the clean runs wait for %s.", first.group, left, sum(first.inputEnds), c.config.Spell(verdict.SettingPatience))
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
			unjudged, c.config.Spell(verdict.SettingOutput))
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
	case res.Ending == verdict.EndExiting && res.lastExit != nil:
		return fmt.Sprintf("the service exits again and again: %v", res.lastExit)
	case res.Ending == verdict.EndExiting:
		return "the service exits again and again before it has committed its input"
	case res.Ending == verdict.EndRestless && res.HasCommitted && len(res.Events) > 0:
		return fmt.Sprintf("the service is still at work %v after it has committed its input. If it needs longer, raise %s.\n"+
			"The last that it has done: %v", config.Patience, name(verdict.SettingPatience), res.Events[len(res.Events)-1])
	case res.Ending == verdict.EndRestless && len(res.Events) > 0:
		return fmt.Sprintf("the service is still at work after %v, which is %d times %s.\nThe last that it has done: %v",
			verdict.RunLimit*config.Patience, verdict.RunLimit, name(verdict.SettingPatience), res.Events[len(res.Events)-1])
	case !res.hasConnected:
		return fmt.Sprintf("the service has not connected to the address that it was given in %v; if it starts slowly, raise %s",
			config.Patience, name(verdict.SettingPatience))
	case config.Group != "" && !slices.Contains(res.groups, config.Group):
		return fmt.Sprintf("the service has not used the group %q; its groups are %q", config.Group, res.groups)
	case unread > 0 && !res.HasCommitted:
		return fmt.Sprintf("the service has not fetched %d of the %d records in %q", unread, sum(res.inputEnds), config.inputTopics())
	case res.CheckErr != nil:
		return fmt.Sprintf("%s fails: %v\nIf that is because the service does its work over %v after it commits, raise %s.",
			name(verdict.SettingCheck), res.CheckErr, config.Quiet, name(verdict.SettingQuiet))
	case !config.HasCheck && len(res.Output.Records) == 0 && len(res.evidence.Written) > 0:
		return fmt.Sprintf("the service has committed no record to %q.", config.Outputs)
	case !config.HasCheck && len(res.Output.Records) == 0:
		return fmt.Sprintf("the service has committed no record to %q.\nIf it writes over %v after it commits its input, raise %s.",
			config.Outputs, config.Quiet, name(verdict.SettingQuiet))
	}
	return ""
}

// withClues adds to an error what the broker has seen of topics, and the service's output.
func (res *result) withClues(err error, config Config) error {
	var clues strings.Builder
	if advice := config.sharingAdvice(); advice != "" && res.CheckErr != nil {
		clues.WriteString("\n" + advice)
	}
	if skipped := res.skipped(res.inputEnds); len(skipped) > 0 {
		fmt.Fprintf(&clues, "\nIt has begun to read %v at its end, but the input is there before the service starts. "+
			"Let it start at the earliest offset, or at that of a group.", skipped[0])
	}
	if res.evidence.Closed != nil {
		reason := strings.ReplaceAll(res.evidence.Closed.Error(), "wire.Options.TLS is not set", "this broker has none")
		fmt.Fprintf(&clues, "\nA connection has failed: %s.", reason)
	}
	for _, topic := range slices.Sorted(maps.Keys(res.evidence.Missing)) {
		if res.evidence.Written[topic] == 0 {
			fmt.Fprintf(&clues, "\nIt has asked for the topic %q, which did not exist. %s creates it.",
				topic, config.Spell(verdict.SettingOtherTopics, topic))
		}
	}
	for _, group := range slices.Sorted(maps.Keys(res.evidence.Groups)) {
		fmt.Fprintf(&clues, "\nIts group %q reads %q.", group, res.evidence.Groups[group].Topics)
	}
	if written := slices.Sorted(maps.Keys(res.evidence.Written)); len(written) > 0 {
		fmt.Fprintf(&clues, "\nIt has written to %q.", written)
	}
	if res.Log != "" {
		fmt.Fprintf(&clues, "\nIts last output:\n%s", res.Log)
	}
	return fmt.Errorf("%w%s", err, clues.String())
}
