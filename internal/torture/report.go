package torture

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// Report is the result of Run.
type Report struct {
	// Finding is nil if the service has passed.
	Finding *verdict.Finding
	// Passed counts the runs in which a fault has fired and has done no harm. Planned counts all faults that apply to the service.
	Passed, Planned int
	// Untried has the steps at which a planned fault has not been tried. It is empty after a finding.
	Untried []Untried
	// Unreached has the faults at exchanges that their runs did not have. They are not in Untried.
	Unreached []plan.Fault
	// Gaps are what the runs do not cover, even if all pass.
	Gaps []Gap
	// Notes are sentences about things that weaken or slow down the test.
	Notes []string

	config *Config
	trials []trial // one for each fault within Config.MaxRuns
}

// trial is what has become of a planned fault.
type trial struct {
	planned plan.Fault
	fault   plan.Fault // as it has fired
	outcome outcome
	took    time.Duration

	hasRepeats bool
	finding    *verdict.Finding
	misfire    error // why it has never fired
}

type outcome int8

const (
	unfinished outcome = iota // a finding or an error has ended the runs
	passed
	found
	misfired
	// unreached means that a right run has lacked the exchange of the fault. That is no misfire, since pools and pings vary.
	unreached
)

func (r *Report) trialsWith(o outcome) []trial {
	return slices.DeleteFunc(slices.Clone(r.trials), func(t trial) bool { return t.outcome != o })
}

// noteLeftOver sets Unreached and Untried, from all planned faults.
func (r *Report) noteLeftOver(faults []plan.Fault) {
	isSettled := map[plan.Fault]bool{}
	for _, t := range r.trials {
		if t.outcome == unreached {
			r.Unreached = append(r.Unreached, t.fault)
		}
		if t.outcome == unreached || t.outcome == passed {
			isSettled[t.fault] = true
		}
	}
	r.Untried = untried(slices.DeleteFunc(slices.Clone(faults), func(f plan.Fault) bool { return isSettled[f] }))
}

func (r *Report) notef(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// Untried lists the steps of a series at which some or all faults have not been tried.
type Untried struct {
	plan.Series
	Marks []int64 // sorted
}

func untried(faults []plan.Fault) (all []Untried) {
	for _, f := range faults {
		i := slices.IndexFunc(all, func(u Untried) bool { return u.Series == f.Series })
		if i < 0 {
			i, all = len(all), append(all, Untried{Series: f.Series})
		}
		all[i].Marks = append(all[i].Marks, f.Mark)
	}
	for i := range all {
		slices.Sort(all[i].Marks)
		all[i].Marks = slices.Compact(all[i].Marks)
	}
	return all
}

// maxRanges limits the ranges of marks in a line.
const maxRanges = 8

func (u Untried) String() string {
	var ranges []string
	rest := u.Marks
	for len(rest) > 0 && len(ranges) < maxRanges {
		n := 1
		for n < len(rest) && rest[n] == rest[n-1]+1 {
			n++
		}
		text := fmt.Sprint(rest[0])
		if n > 1 {
			text += fmt.Sprintf(" to %d", rest[n-1])
		}
		ranges, rest = append(ranges, text), rest[n:]
	}
	if len(rest) > 0 {
		ranges = append(ranges, fmt.Sprintf("or %d more", len(rest)))
	}
	return u.Describe(strings.Join(ranges, ", "))
}

// Lines returns the report for a terminal. replay is the command that repeats the run of the finding.
func (r *Report) Lines(replay string) []string {
	var lines []string
	if r.Finding != nil {
		lines = append(r.Finding.Lines(), "replay: "+replay)
	} else {
		runs := fmt.Sprintf("%d runs, each", r.Passed)
		if r.Passed == 1 {
			runs = "1 run"
		}
		lines = append(lines, "the service has passed "+runs+" with a fault")
		lines = append(lines, r.coverageLines()...)
	}
	switch {
	case len(r.Untried) == 0:
	case r.Planned > r.Passed+len(r.Unreached):
		lines = append(lines, fmt.Sprintf("There are %d faults; raise %s to try all. Some or all were not tried at:",
			r.Planned, r.config.Spell(verdict.SettingMaxRuns)))
	default:
		lines = append(lines, "Some runs had fewer steps than the clean ones, so their fault came at their last step, and not at:")
	}
	for _, u := range r.Untried {
		lines = append(lines, "  "+u.String())
	}
	if len(r.Unreached) > 0 {
		lines = append(lines, "Some runs had fewer exchanges than the clean ones, or no answer to cut, so their fault did not come at:")
	}
	for _, u := range untried(r.Unreached) {
		lines = append(lines, "  "+u.String())
	}
	return append(lines, r.Notes...)
}

// plainWord matches the words that a POSIX shell takes as they are.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// ShellWord returns text as one word for a POSIX shell, as a command in a report needs it.
func ShellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
