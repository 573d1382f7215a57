package lint

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
)

// roles are the names of test files that belong to a whole package.
var roles = []string{"bench", "compat", "example", "fuzz", "helpers", "main", "norace", "race"}

// checkTestNames requires that a test file is named after a file or a subdirectory of its package or after a role, with or
// without a suffix: the tests of queue.go are in queue_test.go and queue_scale_test.go. The tests in x/tests are named after the
// files of x. The packages in internal/test and in tests are exempt, since they test other packages.
func checkTestNames(sources map[string]string) (findings []string) {
	subjects := map[string][]string{} // by directory
	for name := range sources {
		if !strings.HasSuffix(name, "_test.go") {
			dir := path.Dir(name)
			subjects[dir] = append(subjects[dir], strings.TrimSuffix(path.Base(name), ".go"))
			subjects[path.Dir(dir)] = append(subjects[path.Dir(dir)], path.Base(dir))
		}
	}
	for name := range sources {
		dir := path.Dir(name)
		tested, isTest := strings.CutSuffix(path.Base(name), "_test.go")
		if !isTest || within(dir, "internal/test") || within(dir, "tests") {
			continue
		}
		dir, _ = testedPackage(dir)
		// The second case is the test of files such as disk_linux.go and disk_windows.go.
		fits := func(subject string) bool {
			return strings.HasPrefix(tested+"_", subject+"_") || strings.HasPrefix(subject, tested+"_")
		}
		if !slices.ContainsFunc(subjects[dir], fits) && !slices.ContainsFunc(roles, fits) {
			findings = append(findings, fmt.Sprintf("%s: name it after the file that it tests", name))
		}
	}
	return findings
}

func TestNameRule(t *testing.T) {
	for name, refused := range map[string]bool{
		"log/append_test.go":         false,
		"log/append_model_test.go":   false,
		"log/helpers_test.go":        false,
		"log_test.go":                false,
		"log/tests/append_test.go":   false,
		"log/tests/appendix_test.go": true,
		"log/appendix_test.go":       true,
		"index/append_test.go":       true,
	} {
		findings := checkTestNames(map[string]string{"log/append.go": "", name: ""})
		if got := len(findings) > 0; got != refused {
			t.Errorf("%s: refused is %v, want %v", name, got, refused)
		}
	}
}
