package install

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// examplePrelude declares what an example may use besides its parameters ctx and eng.
const examplePrelude = `package manual

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
)

var _ = []any{fmt.Print, log.Print, slog.Warn, http.Handle, sync.OnceFunc, time.Now}

func check(error) {}
`

var (
	codeBlock   = regexp.MustCompile("(?s)```(\\w*)\n(.*?)```")
	excerptMark = regexp.MustCompile(`<!-- from (\S+) -->\n$`)
	link        = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	pageName    = regexp.MustCompile(`\bdocs/[\w/-]+\.md`)
	headingLine = regexp.MustCompile(`(?m)^#+ (.+)$`)
	notInAnchor = regexp.MustCompile(`[^\w -]`)
	testFunc    = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Benchmark)\w+)\(`)
	testName    = regexp.MustCompile(`\b(?:Test|Fuzz|Benchmark)[A-Z]\w*`)
	// testList matches a package and its tests: `log`: `TestA`, `TestB`.
	testList = regexp.MustCompile("`([a-z_/]+)`:((?:,?\\s+`\\w+`)+)")
)

// Every Go example of the manual compiles as the body of a function. Errors name the page and its line.
// An example after the line "<!-- from FILE -->" must instead be part of that file, which has tests of its own.
func TestManualExamplesCompile(t *testing.T) {
	r := readReadme(t)
	ownTests := []string{r.snippet, r.program} // TestReadmeProgram and TestReadmeSnippet build these
	var examples strings.Builder
	excerpts := 0
	for _, page := range pages(t) {
		text := readFile(t, page)
		for _, m := range codeBlock.FindAllStringSubmatchIndex(text, -1) {
			language, code := text[m[2]:m[3]], text[m[4]:m[5]]
			if from := excerptMark.FindStringSubmatch(text[:m[0]]); from != nil {
				excerpts++
				if !strings.Contains(withoutTabs(readFile(t, from[1])), withoutTabs(code)) {
					t.Errorf("%s: this excerpt is not in %s:\n%s", page, from[1], code)
				}
			} else if language == "go" && !slices.Contains(ownTests, code) {
				fmt.Fprintf(&examples, "func _(ctx context.Context, eng *stream.Engine) {\n//line %s:%d\n%s}\n",
					page, 1+strings.Count(text[:m[4]], "\n"), code)
			}
		}
	}
	if excerpts == 0 {
		t.Fatal("found no example in the manual")
	}
	source := filepath.Join(t.TempDir(), "examples.go")
	writeFile(t, source, examplePrelude+examples.String())
	t.Setenv("GOPROXY", "off")
	run(t, root, "go", "build", source)
}

// Every relative link of the manual leads to a file, and to a heading in it if it has an anchor.
func TestManualLinksResolve(t *testing.T) {
	for _, page := range pages(t) {
		for _, m := range link.FindAllStringSubmatch(prose(t, page), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			file, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = path.Join(path.Dir(page), file)
			}
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s: link %s: %v", page, m[1], err)
			} else if anchor != "" && !slices.Contains(anchors(t, target), anchor) {
				t.Errorf("%s: link %s: no such heading", page, m[1])
			}
		}
	}
}

// The index leads to every page of the manual.
func TestIndexHasEveryPage(t *testing.T) {
	const indexPage = "docs/README.md"
	index := readFile(t, indexPage)
	for _, page := range findFiles(t, "docs", ".md") {
		if page != indexPage && !strings.Contains(index, "]("+strings.TrimPrefix(page, "docs/")+")") {
			t.Errorf("%s has no link to %s", indexPage, page)
		}
	}
}

// Every page that code, a help text or an error names exists.
func TestPagesNamedInCodeExist(t *testing.T) {
	for _, file := range findFiles(t, ".", ".go") {
		for _, page := range pageName.FindAllString(readFile(t, file), -1) {
			if _, err := os.Stat(filepath.Join(root, page)); err != nil {
				t.Errorf("%s: %v", file, err)
			}
		}
	}
}

// Every test that the manual cites exists, and is in the package that the manual names for it.
func TestManualCitesExistingTests(t *testing.T) {
	packages := map[string][]string{} // by test name
	for _, file := range findFiles(t, ".", "_test.go") {
		for _, m := range testFunc.FindAllStringSubmatch(readFile(t, file), -1) {
			packages[m[1]] = append(packages[m[1]], path.Dir(file))
		}
	}
	for _, page := range pages(t) {
		text := readFile(t, page)
		for _, name := range testName.FindAllString(text, -1) {
			if packages[name] == nil {
				t.Errorf("%s: %s does not exist", page, name)
			}
		}
		for _, m := range testList.FindAllStringSubmatch(text, -1) {
			for _, name := range testName.FindAllString(m[2], -1) {
				if in := packages[name]; in != nil && !slices.Contains(in, m[1]) {
					t.Errorf("%s: %s is in %v, not in %s", page, name, in, m[1])
				}
			}
		}
	}
}

func withoutTabs(code string) string { return strings.ReplaceAll(code, "\t", "") }

// pages lists the manual's files, relative to the module's root.
func pages(t *testing.T) []string {
	atRoot := []string{"README.md", "CHANGELOG.md", "CONTRIBUTING.md"}
	return slices.Concat(atRoot, findFiles(t, "docs", ".md"), findFiles(t, "bench", ".md"), findFiles(t, "examples", ".md"))
}

// findFiles lists the files under dir whose names end in suffix. It skips hidden directories.
func findFiles(t *testing.T, dir, suffix string) (names []string) {
	t.Helper()
	repo.Watch(t)
	kit.Check(t, fs.WalkDir(os.DirFS(root), dir, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != dir && strings.HasPrefix(d.Name(), "."):
			return fs.SkipDir
		case strings.HasSuffix(name, suffix):
			names = append(names, name)
		}
		return nil
	}))
	return names
}

// readFile returns a file of the module with Unix line ends.
func readFile(t *testing.T, name string) string {
	t.Helper()
	repo.Watch(t)
	return strings.ReplaceAll(string(kit.Must(os.ReadFile(filepath.Join(root, name)))(t)), "\r\n", "\n")
}

// prose returns a page without its code blocks.
func prose(t *testing.T, page string) string {
	return codeBlock.ReplaceAllString(readFile(t, page), "")
}

// anchors returns the anchors of a page's headings: lower case, without punctuation, with hyphens for spaces.
func anchors(t *testing.T, page string) (list []string) {
	for _, m := range headingLine.FindAllStringSubmatch(prose(t, page), -1) {
		list = append(list, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return list
}
