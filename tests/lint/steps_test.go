//go:build linux

package lint

import (
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// askTheGate runs a function of .ci/steps/choice.sh, and returns the words of each line that it prints.
func askTheGate(t *testing.T, function string, input ...string) (lines [][]string) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("needs bash")
	}
	repo.Watch(t)
	cmd := exec.Command("bash", "-euo", "pipefail", "-c", "source .ci/steps/choice.sh; "+function)
	cmd.Dir, cmd.Stdin = repo.Root, strings.NewReader(strings.Join(input, "\n"))
	cmd.Stderr = t.Output()
	for line := range strings.Lines(string(kit.Must(cmd.Output())(t))) {
		lines = append(lines, strings.Fields(line))
	}
	return lines
}

// stepsByPackage returns the steps of the gate that a change of each package chooses, besides those that always run.
func stepsByPackage(t *testing.T, packages ...string) map[string][]string {
	steps := map[string][]string{}
	for _, words := range askTheGate(t, "covering", packages...) {
		steps[words[1]] = append(steps[words[1]], words[0])
	}
	return steps
}

// packagesWithCode returns the packages of all modules that have more than a doc.go.
func packagesWithCode(t *testing.T) []string {
	packages := map[string]bool{}
	kit.Check(t, fs.WalkDir(os.DirFS(repo.Root), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && name != "." && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".")) {
			return fs.SkipDir
		}
		if path.Ext(name) == ".go" && d.Name() != "doc.go" {
			packages[path.Dir(name)] = true
		}
		return nil
	}))
	return slices.Sorted(maps.Keys(packages))
}

// A change of any package makes the gate run the race detector on it, or a suite of its own if it is no part of the product.
// A change of the log, storage, the broker, queues or processors also runs the crash tests.
func TestEachPackageHasItsSteps(t *testing.T) {
	withinAny := func(pkg string, trees ...string) bool {
		return slices.ContainsFunc(trees, func(tree string) bool { return within(pkg, tree) })
	}
	packages := packagesWithCode(t)
	steps := stepsByPackage(t, packages...)
	for _, pkg := range packages {
		var needed []string // the beginnings of the steps' names
		switch {
		case withinAny(pkg, "tests/costs", "tests/install", "tests/lint", "tests/repo"): // the step short always runs these
		case withinAny(pkg, "tests", "examples", "bench/peers", "stream/outbox/drivers", "internal/test/realminio", "internal/test/realpostgres"):
			needed = []string{""}
		case withinAny(pkg, "log", "index", "internal/storage", "internal/broker", "internal/queue", "internal/processor"):
			needed = []string{"race:", "long:", "crash"}
		default:
			needed = []string{"race:", "long:"}
		}
		for _, prefix := range needed {
			if !slices.ContainsFunc(steps[pkg], func(step string) bool { return strings.HasPrefix(step, prefix) }) {
				t.Errorf("no step %s* covers %s: give it tests, or add it to .ci/steps/choice.sh", prefix, pkg)
			}
		}
	}
	kit.Eq(t, "the steps of new packages", stepsByPackage(t, "internal/new", "internal/processors", "stream/new"), map[string][]string{})
}

// The tables of the gate name no package that has been moved or removed.
func TestStepsCoverExistingPackages(t *testing.T) {
	for _, words := range askTheGate(t, "coverage") {
		step, names := words[0], words[1:]
		if kind, dir, _ := strings.Cut(step, ":"); kind == "race" {
			names = append(names, dir)
		}
		for _, name := range names {
			if _, err := os.Stat(filepath.Join(repo.Root, strings.TrimSuffix(name, "/..."))); err != nil {
				t.Errorf("the step %s covers %s: %v", step, name, err)
			}
		}
	}
}
