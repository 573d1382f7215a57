package lint

import (
	"flag"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var listLong = flag.Bool("listlong", false, "print each package with a pattern of its tests that have a long form")

// longForms returns, by directory, the tests that do more with -long than without. The gate runs only these with that
// flag: the others have run in the short form and under the race detector.
func longForms(t *testing.T, sources map[string]string) map[string][]string {
	askingForTheForm := []string{"kit.Long", "kit.LongOnly", "kit.Slow", "kit.Size", "kit.Rounds", "kit.OneIn"}
	tests := map[string][]string{}
	for _, p := range loadPackages(t, sources) {
		for test, used := range p.usesOfTests() {
			if slices.ContainsFunc(askingForTheForm, func(name string) bool { return used[name] }) {
				dir := path.Dir(p.fset.Position(test.Pos()).Filename)
				tests[dir] = append(tests[dir], test.Name)
			}
		}
	}
	return tests
}

// A test has a long form if it asks for the form itself or through a helper. With -listlong, this prints those of the
// module for .ci/run.
func TestLongForms(t *testing.T) {
	found := longForms(t, map[string]string{"log/a_test.go": `package log
		import "` + kitPath + `"
		func rounds() int { return kit.Rounds(1, 2) }
		func TestLonger() { rounds() }
		func TestSame() { kit.Seed(nil) }`})
	kit.Eq(t, "tests with a long form", found, map[string][]string{"log": {"TestLonger"}})

	if *listLong {
		found = longForms(t, readTree(t))
		for _, dir := range slices.Sorted(maps.Keys(found)) {
			slices.Sort(found[dir])
			fmt.Printf("long %s ^(%s)$\n", dir, strings.Join(found[dir], "|"))
		}
	}
}
