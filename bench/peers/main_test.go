package main

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/internal/testkit"
)

func TestMain(m *testing.M) {
	runTrialIfChild()
	os.Exit(m.Run())
}

func runProgram(t *testing.T, wantStatus int, args ...string) (stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	if status := run(t.Context(), args, &out, &errs); status != wantStatus {
		t.Fatalf("%q: exit status %d, want %d\n%s", args, status, wantStatus, &errs)
	}
	return out.String(), errs.String()
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in:\n%s", part, text)
		}
	}
}

// A run with real children and kills leaves no files, and its JSON is enough for the tables and well-formed charts.
func TestRun(t *testing.T) {
	dir, charts, file := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "results")
	out, progress := runProgram(t, 0, "-dir", dir, "-json", "-run", "^P(5/1|7|11)$", "-systems", "Runnel|bbolt",
		"-rounds", "2", "-time", "1ms", "-records", "100", "-log", "100kB")
	wantText(t, progress, "[3/3")
	testkit.Eq(t, "files left", len(testkit.Must(os.ReadDir(dir))(t)), 0)
	testkit.Check(t, os.WriteFile(file, []byte(out), 0o666))
	out, _ = runProgram(t, 0, "-from", file, "-charts", charts)
	wantText(t, out, "| P5/1", "| synced", "## P11", "(bbolt)")
	svg := testkit.Must(os.ReadFile(filepath.Join(charts, "synced.svg")))(t)
	testkit.Check(t, xml.Unmarshal(svg, new(struct{})))
	wantText(t, string(svg), ">Runnel<", ">bbolt<")
	testkit.Eq(t, "NaN in the chart", bytes.Contains(svg, []byte("NaN")), false)
}

// Bad arguments are refused before any work, with the cause.
func TestBadArguments(t *testing.T) {
	for args, want := range map[string]string{
		"-run nothing": "no row", "-run (": "regexp", "-systems ^Kafka": "needs -kafka", "-rounds 0": "positive",
		"-compare main": "two commits", "-log 1": "want a size", "P1": "unexpected",
	} {
		_, stderr := runProgram(t, 2, strings.Fields(args)...)
		wantText(t, stderr, want)
	}
}

// A log that does not fit on the disk is refused.
func TestFreeSpace(t *testing.T) {
	o := testkit.Must(parse([]string{"-large-log", "1PB"}, io.Discard))(t)
	o.rows = slices.DeleteFunc(o.rows, func(r row) bool { return r.Name != "growth/log/large" })
	if _, known := machine.FreeSpace(o.dir); !known {
		t.Skip("free space is not known here")
	}
	wantText(t, fmt.Sprint(o.checkSpace()), "growth/log/large needs")
}
