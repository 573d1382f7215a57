package torture

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// Report is the result of Run.
type Report struct {
	// Finding is nil if the service has passed.
	Finding *Finding
	// Passed counts the runs in which a fault has fired and has done no harm. Planned counts all faults that apply to the service.
	Passed, Planned int
	// Untried has the steps at which a planned fault has not been tried. It is empty after a finding.
	Untried []Untried
	// Notes are sentences about things that weaken or slow down the test.
	Notes []string

	spell func(Setting, ...string) string
}

func (r *Report) notef(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// Problem is what a service does wrong.
type Problem string

// These are the problems.
const (
	Loses      Problem = "lost"
	Repeats    Problem = "repeated"
	Adds       Problem = "unexpected"
	Stuck      Problem = "stuck"
	FailsCheck Problem = "check"
)

var headlines = map[Problem]string{
	Loses:      "the service loses a record",
	Repeats:    "the service repeats a record",
	Adds:       "the service writes a record that it does not write without a fault",
	Stuck:      "the service gets stuck",
	FailsCheck: "the check fails after a fault",
}

// Finding is a run that has gone wrong.
type Finding struct {
	Problem Problem
	Fault   Fault
	// Records are those that are missing or too many.
	Records    []stream.Record
	CheckError string
	// Requests has a line for each event around the fault.
	Requests []string
	Cause    string
	// Log has the last lines that the service has printed.
	Log string
}

// Untried lists the steps of a series at which some or all faults have not been tried.
type Untried struct {
	Series
	Marks []int64 // sorted
}

func untried(faults []Fault) (all []Untried) {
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
	return u.describe(strings.Join(ranges, ", "))
}

// Lines returns the report for a terminal. replay is the command that repeats the run of the finding.
func (r *Report) Lines(replay string) []string {
	var lines []string
	if r.Finding != nil {
		lines = append(r.Finding.lines(), "replay: "+replay)
	} else {
		runs := fmt.Sprintf("%d runs, each", r.Passed)
		if r.Passed == 1 {
			runs = "1 run"
		}
		lines = append(lines, "the service has passed "+runs+" with a fault")
	}
	switch {
	case len(r.Untried) == 0:
	case r.Planned > r.Passed:
		lines = append(lines, fmt.Sprintf("There are %d faults; raise %s to try all. Some or all were not tried at:",
			r.Planned, r.spell(SettingMaxRuns)))
	default:
		lines = append(lines, "Some runs had fewer steps than the clean ones, so their fault came at their last step, and not at:")
	}
	for _, u := range r.Untried {
		lines = append(lines, "  "+u.String())
	}
	return append(lines, r.Notes...)
}

func (f *Finding) lines() []string {
	lines := []string{headlines[f.Problem]}
	if len(f.Records) > 0 {
		lines = append(lines, "record: "+quoteFirst(f.Records))
	}
	if f.CheckError != "" {
		lines = append(lines, strings.Split("check: "+f.CheckError, "\n")...)
	}
	lines = append(lines, "fault: "+f.Fault.Describe(), "requests:")
	for _, line := range f.Requests {
		lines = append(lines, "  "+line)
	}
	// The output of a service that has lost a record in silence would only hide the cause.
	if f.Problem == Stuck && f.Log != "" {
		lines = append(lines, strings.Split("the service's last output:\n"+f.Log, "\n")...)
	}
	return append(lines, wrap("likely cause: "+f.Cause)...)
}

// lineWidth is the width in bytes at which wrap breaks a text.
const lineWidth = 110

// wrap breaks a text between words, and indents the later lines.
func wrap(text string) (lines []string) {
	line := ""
	for i, word := range strings.Split(text, " ") {
		switch {
		case i == 0:
			line = word
		case len(line)+1+len(word) > lineWidth:
			lines, line = append(lines, line), "  "+word
		default:
			line += " " + word
		}
	}
	return append(lines, line)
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
