//go:build linux

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// runGate runs the gate with steps that pass at once, but for those that it is given. It returns the output with single spaces.
func runGate(t *testing.T, steps string) (output string, hasPassed bool) {
	p := newProject(t)
	p.write(".ci/run", readFile(t, ".ci/run"))
	kit.Check(t, os.Chmod(filepath.Join(p.dir, ".ci/run"), 0o755))
	p.write(".ci/steps/go.sh", `for name in short test machine lint race long; do eval "step_$name() { :; }"; done`)
	p.write(".ci/steps/systems.sh", "")
	p.write(".ci/steps/long.sh", steps)
	cmd := exec.CommandContext(t.Context(), ".ci/run")
	cmd.Dir = p.dir
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	return strings.Join(strings.Fields(string(out)), " "), err == nil
}

// A step fails at its first error, or if it never ends. That fails the gate without stopping the other steps.
func TestGatePassesOnlyIfAllStepsDo(t *testing.T) {
	for steps, lines := range map[string][]string{
		"":                             {"short ok", "race ./log ok", "lint ok", "total ok"},
		"step_short() { false; :; }":   {"short FAILED", "test ok", "lint ok", "total FAILED"},
		"step_lint() { false | cat; }": {"race ./log ok", "lint FAILED", "total FAILED"},
		"step_race() { echo racing $1; [ $1 != ./log ]; :; }": {"racing ./log", "race ./stream ok", "race ./log FAILED", "total FAILED"},
		"step_machine() { kill -KILL 0; }":                    {"test ok", "machine FAILED", "lint FAILED", "total FAILED"},
	} {
		output, hasPassed := runGate(t, steps)
		kit.Contains(t, output, lines...)
		kit.Eq(t, "passed with "+steps, hasPassed, steps == "")
	}
}

// stepsOf returns the steps that .ci/run has for these arguments in the repository.
func stepsOf(t *testing.T, args string) []string {
	needScripts(t)
	repo.Watch(t)
	return strings.Split(run(t, root, strings.Fields(".ci/run -l "+args)...), "\n")
}

// Commands take packages as the go command does. A command line that would run less than it says is refused.
func TestCommandsTakePackages(t *testing.T) {
	for args, want := range map[string][]string{
		"race ./log/...":               {"race ./log"},
		"race fuzz ./log/ ./log":       {"race ./log", "fuzz ./log"},
		"race ./stream":                {"race ./stream"},
		"race ./stream/remote/...":     {"race ./stream/remote", "race ./stream/remote/bucket"},
		"long ./stream/otel/... ./log": {"long ./stream/otel", "long ./log"},
		"minio":                        {"minio ./stream/remote/bucket", "minio ./cmd/runnel"},
		"-trial soak":                  {"soak"},
	} {
		kit.Eq(t, args, stepsOf(t, args), want)
	}
	for args, words := range map[string]string{
		"race ./log ./lo/...": "nothing to run in ./lo/...",
		"kafka ./log":         "nothing to run in ./log",
		"kafka race ./log":    "kafka has nothing to run in ./log",
		"race log":            "log is no command",
		"-long race":          "race is no step of -long",
		"soak":                "soak is no command",
		"./log":               "name a command",
	} {
		project{t, root}.wantRefusal(words, strings.Fields(".ci/run -l "+args)...)
	}
}

// -all includes the gate, and each test with the race detector unless a suite with other systems has it.
func TestAllHasEachPackage(t *testing.T) {
	all := stepsOf(t, "-all")
	want := stepsOf(t, "")
	for _, name := range findFiles(t, ".", "_test.go") {
		isBelow := func(tree string) bool { return strings.HasPrefix(name, tree) }
		if !slices.ContainsFunc([]string{"tests/", "bench/peers/", "stream/outbox/drivers/"}, isBelow) {
			want = append(want, "race ./"+filepath.Dir(name))
		}
	}
	for _, step := range slices.Compact(want) {
		if !slices.Contains(all, step) {
			t.Errorf("-all lacks the step %s", step)
		}
	}
}
