package main

import (
	"errors"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/internal/torture"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

// tortureResult is the report with --json.
type tortureResult struct {
	Passed    bool            `json:"passed"`
	Runs      int             `json:"runs_passed"`
	Planned   int             `json:"faults_planned"`
	Finding   *tortureFinding `json:"finding"`
	Tried     []triedKind     `json:"tried,omitempty"`
	Repeats   *int            `json:"runs_with_repeats,omitempty"`
	Gaps      []coverageGap   `json:"not_covered,omitempty"`
	Untried   []untriedSteps  `json:"untried,omitempty"`
	Unreached []string        `json:"unreached,omitempty"`
	Notes     []string        `json:"notes,omitempty"`
}

type tortureFinding struct {
	Problem     verdict.Problem `json:"problem"`
	Records     []jsonRecord    `json:"records,omitempty"`
	Instead     []jsonRecord    `json:"instead,omitempty"`
	Symptom     string          `json:"symptom,omitempty"`
	CheckError  string          `json:"check_error,omitempty"`
	Fault       string          `json:"fault"`
	Description string          `json:"fault_description"`
	Requests    []string        `json:"requests"`
	Cause       string          `json:"likely_cause"`
	Replay      string          `json:"replay"`
	Log         string          `json:"service_output,omitempty"`
}

type triedKind struct {
	Kind plan.Kind `json:"fault"`
	Runs int       `json:"runs"`
}

type coverageGap struct {
	Name string `json:"name"`
	Text string `json:"description"`
}

type untriedSteps struct {
	Request plan.Step `json:"request"`
	Name    string    `json:"name,omitempty"`
	Marks   []int64   `json:"at"`
}

func (a *app) printTortureReport(report *torture.Report, replay string) error {
	result := tortureResult{Passed: report.Finding == nil, Runs: report.Passed, Planned: report.Planned, Notes: report.Notes}
	for _, u := range report.Untried {
		result.Untried = append(result.Untried, untriedSteps{u.Step, u.Name, u.Marks})
	}
	for _, fault := range report.Unreached {
		result.Unreached = append(result.Unreached, fault.String())
	}
	for _, t := range report.Tried() {
		result.Tried = append(result.Tried, triedKind(t))
	}
	if runs, isKnown := report.RunsWithRepeats(); isKnown {
		result.Repeats = &runs
	}
	for _, gap := range report.Gaps {
		result.Gaps = append(result.Gaps, coverageGap(gap))
	}
	var failure error
	if f := report.Finding; f != nil {
		failure = errFinding
		result.Finding = &tortureFinding{
			Problem: f.Problem, CheckError: f.CheckError, Fault: f.Fault.String(), Description: f.Fault.Describe(),
			Requests: f.Requests, Cause: f.Cause, Replay: replay, Log: f.Log,
			Records: recordsToJSON(f.Records), Instead: recordsToJSON(f.Instead), Symptom: f.Symptom,
		}
	}

	if a.out.json {
		return errors.Join(a.out.result(result, ""), failure)
	}
	for _, line := range report.Lines(replay) {
		if err := a.out.textf("%s", line); err != nil {
			return err
		}
	}
	return failure
}

func recordsToJSON(records []stream.Record) (all []jsonRecord) {
	for _, r := range records {
		all = append(all, toJSON(r.Topic, new(ops.RecordOf(&r))))
	}
	return all
}

// replayCommand returns the command line args with --only for a fault. It leaves out --junit, whose report a replay would replace.
func replayCommand(args []string, fault plan.Fault) string {
	own := ownArgs(args)
	only := []string{"--only", fault.String()}
	if slices.ContainsFunc(own, func(arg string) bool { return arg == "--only" || strings.HasPrefix(arg, "--only=") }) {
		only = nil
	}
	words := []string{"runnel"}
	for i, arg := range own {
		if arg != "--junit" && !strings.HasPrefix(arg, "--junit=") && (i == 0 || own[i-1] != "--junit") {
			words = append(words, arg)
		}
	}
	words = slices.Concat(words, only, args[len(own):])
	for i, word := range words {
		words[i] = torture.ShellWord(word)
	}
	return strings.Join(words, " ")
}
