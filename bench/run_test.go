package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// tiny makes workloads that take milliseconds.
const tiny = "0.002"

// bench runs the program in dir and returns its exit status and output.
func bench(
	t *testing.T, dir string, open func(string) (stream.Client, error), args ...string,
) (status int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	status = run(t.Context(), append([]string{"-dir", dir}, args...), &out, &errs, open)
	t.Logf("bench %q: status %d, standard error: %s", args, status, errs.String())
	return status, out.String(), errs.String()
}

func wantEmpty(t *testing.T, dir string) {
	t.Helper()
	left, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	if len(left) > 0 {
		t.Errorf("%d files are left, %s among them", len(left), left[0].Name())
	}
}

// singleTimes are the workloads that measure the latency of single calls or records.
var singleTimes = regexp.MustCompile("^(P[459]|REBALANCE|COMMIT|TXN)")

// Every workload runs on the real engine, is verified, and prints one JSON line with all that a comparison needs. It
// removes its files before the next one starts.
func TestEveryWorkload(t *testing.T) {
	kit.LongOnly(t, "workloads of groups give up after 10 s of real time")
	dir := t.TempDir()
	open := func(dir string) (stream.Client, error) {
		if left, err := os.ReadDir(filepath.Dir(dir)); err != nil || len(left) != 1 {
			t.Errorf("%d directories beside the new engine's, %v", len(left)-1, err)
		}
		return openEngine(dir)
	}
	status, out, _ := bench(t, dir, open, "-json", "-n", tiny, "-rounds", "2")
	if status != harness.ExitOK {
		t.Fatalf("exit status %d", status)
	}
	wantEmpty(t, dir)
	d := json.NewDecoder(strings.NewReader(out))
	d.DisallowUnknownFields()
	for _, w := range workloads {
		var r result
		if err := d.Decode(&r); err != nil {
			t.Fatalf("the line of %s: %v", w.Name, err)
		}
		if r.Name != w.Name || r.Description != w.Title || !r.Verified {
			t.Errorf("%s: name %q, description %q, verified %v", w.Name, r.Name, r.Description, r.Verified)
		}
		if r.Records < w.shards || r.ReadBack < r.Records ||
			r.Bytes != 0 && r.Bytes != r.Records*(dataset.KeySize+w.Size) {
			t.Errorf("%s: %d records, %d read back, %d bytes", w.Name, r.Records, r.ReadBack, r.Bytes)
		}
		if len(r.Limits) == 0 || r.Limits[0].Median != r.LimitMedian || r.Ratio <= 0 {
			t.Fatalf("%s: ratio %v, median of the limit %v, limits %+v", w.Name, r.Ratio, r.LimitMedian, r.Limits)
		}
		want := r.Rate / r.Limits[0].Rate
		if w.Kind == catalog.Transit {
			want = r.Limits[0].P50 / r.P50
		}
		if r.Ratio != want || r.RatioOf != map[bool]string{false: "rate", true: "p50"}[w.Kind == catalog.Transit] {
			t.Errorf("%s: ratio %v of %s, want %v", w.Name, r.Ratio, r.RatioOf, want)
		}
		for _, f := range append(slices.Clone(r.Limits), r.figures) {
			if f.Label == "" || len(f.Seconds) != 2 || f.Spread < 1 || f.Median < slices.Min(f.Seconds) ||
				f.Median > slices.Max(f.Seconds) {
				t.Errorf("%s: %+v", w.Name, f)
			}
			if single := singleTimes.MatchString(w.Name); single != (f.P50 > 0) || f.P99 < f.P50 {
				t.Errorf("%s, %s: p50 %v, p99 %v", w.Name, f.Label, f.P50, f.P99)
			}
		}
		if got := r.RatioTo; got != w.Counted.RatioTo || got != "" && r.RateRatio <= 0 {
			t.Errorf("%s: ratio to %q is %v", w.Name, got, r.RateRatio)
		}
		if e := r.Environment; e.Go == "" || e.OS == "" || e.Arch == "" || e.GOMAXPROCS < 1 || e.Dir != dir {
			t.Errorf("%s: environment %+v", w.Name, e)
		}
	}
	if err := d.Decode(new(result)); err != io.EOF {
		t.Errorf("after the last line: %v", err)
	}
}

// The table lists only the selected workloads, with the durability that was measured.
func TestChosenWorkloads(t *testing.T) {
	status, out, _ := bench(t, t.TempDir(), openEngine, "-n", tiny, "-rounds", "1", "-run", "^P(4|5/16)$")
	if status != harness.ExitOK {
		t.Fatalf("exit status %d", status)
	}
	for _, want := range []string{"P4 ", "written", "P5/16 ", "synced", "## Limits", "produce and wait, 16 callers", "medians of 1 rounds"} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is not in\n%s", want, out)
		}
	}
	if strings.Contains(out, "P1 ") || strings.Contains(out, "P5/1 ") {
		t.Errorf("more than was chosen:\n%s", out)
	}
}

// An invalid command line measures nothing and prints the reason.
func TestFlagErrors(t *testing.T) {
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"-nosuch"}, "not defined"},
		{[]string{"-run", "("}, "missing closing"},
		{[]string{"-run", "^Q"}, "P5/16"},
		{[]string{"-rounds", "0"}, "-rounds"},
		{[]string{"-n", "0"}, "-n"},
		{[]string{"-n", "NaN"}, "-n"},
		{[]string{"-n", "x"}, "invalid value"},
		{[]string{"P1"}, "unexpected argument"},
	} {
		status, out, errs := bench(t, t.TempDir(), openEngine, c.args...)
		if status != harness.ExitUsage || out != "" || !strings.Contains(errs, c.want) {
			t.Errorf("%q: status %d, output %q; %q has to be in what is said", c.args, status, out, c.want)
		}
	}
	if status, _, errs := bench(t, t.TempDir(), openEngine, "-h"); status != harness.ExitOK || !strings.Contains(errs, "P5/64") {
		t.Errorf("-h: status %d", status)
	}
	if status, _, _ := bench(t, filepath.Join(t.TempDir(), "missing"), openEngine); status != harness.ExitFailed {
		t.Errorf("a directory that is not there: status %d", status)
	}
}

// -cpuprofile and -memprofile each write a profile.
func TestProfiles(t *testing.T) {
	dir := t.TempDir()
	names := []string{filepath.Join(dir, "cpu"), filepath.Join(dir, "mem")}
	status, _, _ := bench(t, t.TempDir(), openEngine, "-n", tiny, "-rounds", "1", "-run", "P4", "-cpuprofile", names[0],
		"-memprofile", names[1])
	if status != harness.ExitOK {
		t.Errorf("exit status %d", status)
	}
	for _, name := range names {
		if st, err := os.Stat(name); err != nil || st.Size() == 0 {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// An interrupted run prints no partial results and removes its files.
func TestInterrupted(t *testing.T) {
	dir := t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var out bytes.Buffer
	opened := 0
	status := run(ctx, []string{"-dir", dir, "-n", tiny}, &out, io.Discard, func(dir string) (stream.Client, error) {
		if opened++; opened == 3 {
			cancel()
		}
		return openEngine(dir)
	})
	if status != harness.ExitFailed || out.Len() > 0 {
		t.Errorf("status %d, output %q", status, out.String())
	}
	wantEmpty(t, dir)
}

// A side that verified fewer or more records than were written gives no result.
func TestUnverifiedIsNoResult(t *testing.T) {
	for _, read := range []int{0, 9, 11} {
		fake := &job{
			sides: []side{{"Runnel", func(context.Context) (sample, error) { return sample{read: read}, nil }}},
			close: noClose,
		}
		w := &workload{
			Row: catalog.Row{Counted: catalog.Counted{Count: 10}}, shards: 1,
			prepare: func(context.Context, *env, *workload) (*job, error) { return fake, nil },
		}
		r, err := measure(t.Context(), &env{factor: 1}, w, 1)
		if want := fmt.Sprintf("%d records read back of 10", read); r != nil || err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%d records of 10 verified: %v, %v", read, r, err)
		}
	}
}
