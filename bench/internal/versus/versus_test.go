package versus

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

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/host"
)

func TestMain(m *testing.M) {
	RunTrialIfChild(nil)
	vfs.SkipSyncs(kit.PlainForm())
	os.Exit(m.Run())
}

func runProgram(t *testing.T, wantStatus int, args ...string) (stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	if status := Run(t.Context(), nil, args, &out, &errs); status != wantStatus {
		t.Fatalf("%q: exit status %d, want %d\n%s", args, status, wantStatus, &errs)
	}
	return out.String(), errs.String()
}

// A run with real children and kills leaves no files, and its JSON is enough for the tables and well-formed charts.
func TestRun(t *testing.T) {
	dir, charts, file := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "results")
	out, progress := runProgram(t, 0, "-dir", dir, "-json", "-run", "^P(5/1|7|11)$", "-systems", "^Runnel$|machine",
		"-rounds", "2", "-time", "1ms", "-sustain", "0", "-records", "100", "-log", "100kB")
	kit.Contains(t, progress, "[3/3")
	kit.Eq(t, "files left", len(kit.Must(os.ReadDir(dir))(t)), 0)
	kit.Check(t, os.WriteFile(file, []byte(out), 0o666))
	out, _ = runProgram(t, 0, "-from", file, "-charts", charts)
	kit.Contains(t, out, "| produce and wait, 1 caller", "| synced", "| P5/1", "1 KiB, written (P11)")
	svg := kit.Must(os.ReadFile(filepath.Join(charts, "synced.svg")))(t)
	kit.Check(t, xml.Unmarshal(svg, new(struct{})))
	kit.Contains(t, string(svg), ">Runnel<", ">machine<")
	kit.Eq(t, "NaN in the chart", bytes.Contains(svg, []byte("NaN")), false)
}

// Bad arguments are refused before any work, with the cause.
func TestBadArguments(t *testing.T) {
	for args, want := range map[string]string{
		"-run nothing": "no row", "-run (": "regexp", "-systems ^Kafka": "needs -kafka", "-rounds 0": "positive",
		"-compare main": "two commits", "-log 1": "want a size", "P1": "unexpected", "-n 0": "above 0",
		"-compare a,b -cpuprofile x": "cannot write a profile",
	} {
		_, stderr := runProgram(t, 2, strings.Fields(args)...)
		kit.Contains(t, stderr, want)
	}
}

// A log that does not fit on the disk is refused.
func TestFreeSpace(t *testing.T) {
	o := kit.Must(parse(peersProgram, ownSystems, []string{"-large-log", "1PB"}, io.Discard))(t)
	o.rows = slices.DeleteFunc(o.rows, func(r row) bool { return r.Name != "growth/log/large" })
	if _, known := host.FreeSpace(o.dir); !known {
		t.Skip("free space is not known here")
	}
	kit.Contains(t, fmt.Sprint(o.checkSpace()), "growth/log/large needs")
}
