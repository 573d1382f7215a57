package torture

import (
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// Gap is something that the runs do not cover.
type Gap struct {
	Name string // for programs
	Text string // what it is, and how to try it
}

// gaps returns what a campaign with these faults does not cover.
func (c *Config) gaps(b *baseline, faults []plan.Fault) (gaps []Gap) {
	add := func(isGap bool, name, format string, args ...any) {
		if isGap {
			gaps = append(gaps, Gap{name, fmt.Sprintf(format, args...)})
		}
	}
	if c.Only != nil {
		add(true, "other-faults", "any other fault, since this is a replay")
		return gaps
	}
	name := c.Spell
	add(c.HasCheck && len(c.Dependencies) == 0 && !b.Steps.Has(plan.Do), "database",
		"faults at a database that %s reads; name its address in %s", name(verdict.SettingCheck), name(verdict.SettingDependency))
	weak := b.weaklyAcknowledged()
	add(len(weak) > 0, "acks",
		"a leader that fails, which loses records: the service writes to %q with acks=1 or 0; set acks=all", weak)

	isSpread := b.hasSeveralPartitions()
	add(!isSpread && c.Partitions == 1, "partitions", "several partitions; raise %s", name(verdict.SettingPartitions))
	add(!isSpread && c.Partitions > 1, "partitions", "several partitions, since the input is all in one; give it more records or keys")
	if !slices.ContainsFunc(faults, func(f plan.Fault) bool { return slices.Contains(plan.SecondInstanceKinds, string(f.Kind)) }) {
		add(true, "second-instance", "a second instance%s", c.whyAlone(b))
	}
	add(!c.FirstStart, "first-start", "a first start, without committed offsets; use %s", name(verdict.SettingFirstStart))
	add(!c.BadRecords, "bad-records", "bad records in the input; use %s", name(verdict.SettingBadRecords))
	add(!c.Ordered && !c.HasCheck, "order", "the order of a key's records; use %s", name(verdict.SettingOrdered))

	isAlone := slices.ContainsFunc(gaps, func(g Gap) bool { return g.Name == "second-instance" })
	without := slices.DeleteFunc(slices.Clone(c.Without), func(entry string) bool {
		return isAlone && slices.Contains(plan.SecondInstanceKinds, entry)
	})
	add(len(without) > 0, "without", "the faults that are left out: %s", strings.Join(without, ", "))
	return gaps
}

// whyAlone ends the text on a second instance that is not tried.
func (c *Config) whyAlone(b *baseline) string {
	switch {
	case !b.Steps.JoinsGroup:
		return ", since the service joins no group"
	case c.IsVirtual:
		return ", which needs real time"
	}
	return "; see " + c.Spell(verdict.SettingSecondInstance)
}

// weaklyAcknowledged returns the topics to which the service writes without waiting for the replicas, sorted.
func (b *baseline) weaklyAcknowledged() (topics []string) {
	for _, e := range b.Events {
		if e.Step == plan.Produce && !e.Request.AwaitsReplicas {
			topics = append(topics, e.Request.Topics...)
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// hasSeveralPartitions reports whether some topic of the input has records in two partitions.
func (b *baseline) hasSeveralPartitions() bool {
	hasRecords := map[string]bool{}
	for tp, end := range b.Input {
		if end > 0 && hasRecords[tp.Topic] {
			return true
		}
		hasRecords[tp.Topic] = hasRecords[tp.Topic] || end > 0
	}
	return false
}

// Tried is the number of runs that the service has passed with one kind of fault.
type Tried struct {
	Kind plan.Kind
	Runs int
}

// Tried returns the kinds of faults that the service has passed, in the order of their first runs.
func (r *Report) Tried() (all []Tried) {
	for _, t := range r.trialsWith(passed) {
		i := slices.IndexFunc(all, func(other Tried) bool { return other.Kind == t.fault.Kind })
		if i < 0 {
			i = len(all)
			all = append(all, Tried{Kind: t.fault.Kind})
		}
		all[i].Runs++
	}
	return all
}

// RunsWithRepeats counts the runs that have passed with some record more often than the clean runs. It is a lower bound, since a run ends
// as soon as no record is missing. isKnown is false if a check has replaced the comparison.
func (r *Report) RunsWithRepeats() (runs int, isKnown bool) {
	for _, t := range r.trialsWith(passed) {
		if t.hasRepeats {
			runs++
		}
	}
	return runs, !r.config.HasCheck
}

// coverageLines says what a pass has covered, and what not.
func (r *Report) coverageLines() []string {
	var kinds []string
	for _, t := range r.Tried() {
		kinds = append(kinds, fmt.Sprintf("%d %s", t.Runs, t.Kind))
	}
	lines := []string{"tried: " + strings.Join(kinds, ", ")}

	once := r.config.Spell(verdict.SettingExactlyOnce)
	switch runs, isKnown := r.RunsWithRepeats(); {
	case !isKnown:
	case r.config.ExactlyOnce:
		lines = append(lines, "repeats: none")
	case runs == 0:
		lines = append(lines, fmt.Sprintf("repeats: none seen, but a run ends once no record is missing; %s waits for them", once))
	default:
		lines = append(lines, fmt.Sprintf("repeats: in at least %d of these runs; %s forbids them", runs, once))
	}
	for _, gap := range r.Gaps {
		lines = append(lines, "not tried: "+gap.Text)
	}
	return lines
}
