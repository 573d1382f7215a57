package verdict

import (
	"strings"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/stream"
)

// Problem is what a service does wrong.
type Problem string

// These are the problems.
const (
	Loses      Problem = "lost"
	Repeats    Problem = "repeated"
	Adds       Problem = "unexpected"
	Differs    Problem = "different"
	Reorders   Problem = "reordered"
	Stuck      Problem = "stuck"
	FailsCheck Problem = "check"
)

var headlines = map[Problem]string{
	Loses:      "the service loses a record",
	Repeats:    "the service repeats a record",
	Adds:       "the service writes a record that it does not write without a fault",
	Differs:    "the service writes other records than without a fault",
	Reorders:   "the service changes the order of a key's records",
	Stuck:      "the service gets stuck",
	FailsCheck: "the check fails after a fault",
}

// Finding is a run that has gone wrong.
type Finding struct {
	Problem Problem
	Fault   plan.Fault
	// Records are those that are missing, too many or late.
	Records []stream.Record
	// Instead has the records that are in the place of those, if the problem is Differs.
	Instead []stream.Record
	// Symptom says in which way the service is stuck, or the order is wrong.
	Symptom    string
	CheckError string
	// Requests has a line for each event around the fault.
	Requests []string
	// Cause is "" if the requests show none.
	Cause string
	// Log has the last lines that the service has printed.
	Log string
}

// Lines returns the finding for a terminal.
func (f *Finding) Lines() []string {
	lines := []string{headlines[f.Problem]}
	if f.Symptom != "" {
		lines = append(lines, wrap(f.Symptom)...)
	}
	if len(f.Records) > 0 {
		lines = append(lines, "record: "+quoteFirst(f.Records))
	}
	if len(f.Instead) > 0 {
		lines = append(lines, "instead: "+quoteFirst(f.Instead))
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
	if f.Cause == "" {
		return lines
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
