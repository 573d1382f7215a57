package main

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/torture/plan"
)

// No service starts in these cases, so nothing connects to the address. TestTorture in stream/wire/interop has services that do.
func TestTortureErrorsWithADependency(t *testing.T) {
	f := newTortureFixture(t)
	const db = "db=127.0.0.1:5432"
	cases := map[string][]string{
		"needs a name and an address":      {"--dependency", "127.0.0.1:5432"},
		"as in db=127.0.0.1:5432":          {"--dependency", "postgres://127.0.0.1/shop?sslmode=disable"},
		`needs a host and a port for "db"`: {"--dependency", "db=:5432"},
		"and no URL":                       {"--dependency", "db=a b:5432"},
		"a port up to 65535":               {"--dependency", "db=localhost:99999"},
		`has the name "DB"`:                {"--dependency", "DB=127.0.0.1:5432"},
		"cannot have the name dir":         {"--dependency", "dir=127.0.0.1:5432"},
		`has the name "db" twice`:          {"--dependency", db, "--dependency", db},
		"which is not in --dependency":     {"--only", "cut-answer:db:3"},
	}
	if runtime.GOOS != "windows" {
		cases["--before fails: 127.0.0.1:5432 127.0.0.1 5432 127.0.0.1:5432 (exit status 3)"] = []string{
			"--dependency", db, "--before", "test -d {dir} && echo {db} {db.host} {db.port} $RUNNEL_DEPENDENCY_DB; exit 3",
		}
	}
	for want, flags := range cases {
		stdout, stderr, status := f.run("fails", append(flags, "--output", "out")...)
		kit.Eq(t, "exit status and output", fmt.Sprint(status, stdout), "2")
		kit.Contains(t, stderr, want)
	}
}

// A replay must not replace the report on all faults.
func TestReplayWritesNoJUnitFile(t *testing.T) {
	for _, junit := range [][]string{{"--junit", "a.xml"}, {"--junit=a.xml"}} {
		args := slices.Concat([]string{"torture"}, junit, []string{"--", "service", "--junit", "own"})
		kit.Eq(t, "replay", replayCommand(args, plan.FirstStartFault), "runnel torture --only first-start:Input::1 -- service --junit own")
	}
	kit.Eq(t, "the short name", kit.Must(plan.ParseFault("first-start"))(t), plan.FirstStartFault)
}

func TestUnknownPlaceholders(t *testing.T) {
	args := []string{"{broker}", "--state={dir}/a", "postgres://{db}/shop", "{db.port}", "http://{wbe}/", `{"a":1}`, "{db.name}"}
	kit.Eq(t, "unknown", unknownPlaceholders(args, map[string]string{"db": "127.0.0.1:1"}), []string{"{wbe}", "{db.name}"})
}
