package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

var (
	testDeclaration = regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	testInScript    = regexp.MustCompile(`\bTest\w+\$?`)
)

// staleNames returns the words of a script that look like the name of a test, and are not the beginning of any.
func staleNames(script string, tests []string) (stale []string) {
	for line := range strings.Lines(script) {
		if strings.HasPrefix(strings.TrimSpace(line), "#") {
			continue
		}
		for _, name := range testInScript.FindAllString(line, -1) {
			if !slices.ContainsFunc(tests, regexp.MustCompile("^"+name).MatchString) {
				stale = append(stale, name)
			}
		}
	}
	return stale
}

// Each test that a step of .ci/run names exists. The script itself notices only a pattern of which no alternative is left, and only
// when that step runs.
func TestScriptNamesExistingTests(t *testing.T) {
	kit.Eq(t, "stale names", staleNames("# Tests\ncrash 'TestA|TestA$|TestAB$|TestC' 1", []string{"TestAB"}), []string{"TestA$", "TestC"})

	repo.Watch(t)
	var tests []string
	kit.Check(t, filepath.WalkDir(repo.Root, func(name string, _ os.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, "_test.go") {
			return err
		}
		source, err := os.ReadFile(name)
		for _, m := range testDeclaration.FindAllSubmatch(source, -1) {
			tests = append(tests, string(m[1]))
		}
		return err
	}))
	for _, name := range []string{"go.sh", "systems.sh", "long.sh"} {
		script := kit.Must(os.ReadFile(filepath.Join(repo.Root, ".ci", "steps", name)))(t)
		kit.Eq(t, "stale names in "+name, staleNames(string(script), tests), nil)
	}
}
