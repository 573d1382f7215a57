package torture_test

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/torture/plan"
)

// A fault is planned at each commit that covers new input, as far as both clean runs have got.
func TestPlanOfCommits(t *testing.T) {
	stepsOf := func(offsets []int64) plan.Steps {
		counter := plan.NewCounter()
		for _, offset := range offsets {
			request := commit(offset).Request
			request.Groups = []string{"g"}
			counter.Count(plan.Commit, request)
		}
		return counter.Steps
	}
	for _, c := range []struct {
		first, second []int64
		marks         string
	}{
		{[]int64{1, 2, 3}, []int64{3}, "[1 3 2]"},
		{[]int64{2, 2, 1, 4}, []int64{4}, "[1 3]"},
		{[]int64{1, 2, 3}, []int64{2}, "[1 2]"},
	} {
		var marks []int64
		for _, fault := range plan.Common(stepsOf(c.first), stepsOf(c.second)).Faults(nil) {
			if fault.Kind == plan.CrashAfter {
				marks = append(marks, fault.Mark)
			}
		}
		kit.Eq(t, fmt.Sprint("marks for ", c.first, c.second), fmt.Sprint(marks), c.marks)
	}
}

// A bad record has others on both sides, if there are two.
func TestPlanOfBadRecords(t *testing.T) {
	for records, want := range map[int64]string{
		1: "[garbage:Input:in:1]",
		2: "[garbage:Input:in:2]",
		6: "[garbage:Input:in:2 garbage:Input:in:6 garbage:Input:in:4]",
	} {
		kit.Eq(t, "faults", fmt.Sprint(plan.InputFaults([]plan.Kind{plan.Garbage}, map[string]int64{"in": records}, nil)), want)
	}
}
