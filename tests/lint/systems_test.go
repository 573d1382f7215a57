package lint

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// A listedPackage is what go list says about a package.
type listedPackage struct {
	ImportPath string // followed by " [p.test]" for the variant that the tests of p use
	Dir        string
	GoFiles    []string
	ImportMap  map[string]string // from the path in the source to an ImportPath, where they differ
	DepOnly    bool
	ForTest    string // the p of such a variant
}

// isTestBinary reports whether p is the generated program that runs the tests of a package.
func (p listedPackage) isTestBinary() bool { return strings.HasSuffix(p.ImportPath, ".test") }

// listPackages returns the packages that go list finds with these arguments on a target such as "windows/386", and their
// dependencies, each after its imports.
func listPackages(t *testing.T, dir, target string, args ...string) (packages []listedPackage) {
	repo.Watch(t)
	const fields = "ImportPath,Dir,GoFiles,ImportMap,DepOnly,ForTest"
	system, arch, _ := strings.Cut(target, "/")
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"list", "-deps", "-json=" + fields}, args...)...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0", "GOOS="+system, "GOARCH="+arch)
	cmd.Stderr = os.Stderr
	decoder := json.NewDecoder(bytes.NewReader(kit.Must(cmd.Output())(t)))
	for decoder.More() {
		var p listedPackage
		kit.Check(t, decoder.Decode(&p))
		packages = append(packages, p)
	}
	return packages
}

// A typeChecker finds what the compiler would refuse. It generates no code and reads only the declarations of
// dependencies, so it takes seconds where a build for another system takes minutes.
type typeChecker struct {
	fset  *token.FileSet
	files map[string]*ast.File // by path; most are the same on all systems
}

func newTypeChecker() *typeChecker {
	return &typeChecker{fset: token.NewFileSet(), files: map[string]*ast.File{}}
}

func (c *typeChecker) parse(t *testing.T, p listedPackage) (files []*ast.File) {
	for _, name := range p.GoFiles {
		name = filepath.Join(p.Dir, name)
		if c.files[name] == nil {
			c.files[name] = kit.Must(parser.ParseFile(c.fset, name, nil, parser.SkipObjectResolution))(t)
		}
		files = append(files, c.files[name])
	}
	return files
}

type importerFunc func(path string) (*types.Package, error)

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path) }

// check returns the errors of the packages at and below dir, with their tests, on a target such as "windows/386".
func (c *typeChecker) check(t *testing.T, dir, target string) (findings []string) {
	_, findings = c.load(t, target, listPackages(t, dir, target, "-test", "./..."))
	return findings
}

// declarations returns some packages below dir and their dependencies by import path, without the bodies of functions.
func (c *typeChecker) declarations(t *testing.T, dir string, patterns ...string) map[string]*types.Package {
	const target = "linux/amd64"
	listed := listPackages(t, dir, target, patterns...)
	for i := range listed {
		listed[i].DepOnly = true
	}
	packages, findings := c.load(t, target, listed)
	kit.Eq(t, "errors", findings, nil)
	return packages
}

// load returns the packages by import path, and their errors.
func (c *typeChecker) load(t *testing.T, target string, listed []listedPackage) (checked map[string]*types.Package, findings []string) {
	_, arch, _ := strings.Cut(target, "/")
	checked = map[string]*types.Package{"unsafe": types.Unsafe}
	for _, p := range listed {
		if checked[p.ImportPath] != nil || p.isTestBinary() {
			continue
		}
		config := types.Config{
			IgnoreFuncBodies: p.DepOnly,
			Sizes:            types.SizesFor("gc", arch),
			Error:            func(err error) { findings = append(findings, err.Error()) },
			Importer: importerFunc(func(path string) (*types.Package, error) {
				if mapped, ok := p.ImportMap[path]; ok {
					path = mapped
				}
				return checked[path], nil
			}),
		}
		path, _, _ := strings.Cut(p.ImportPath, " ")
		checked[p.ImportPath], _ = config.Check(path, c.fset, c.parse(t, p), nil) // Error has got the errors
	}
	return checked, findings
}

// All packages and their tests are correct Go on the other systems, and with 32 bits.
func TestOtherSystems(t *testing.T) {
	kit.LongOnly(t, "reads all dependencies for each system")
	checker := newTypeChecker()
	for _, target := range []string{"windows/386", "linux/386", "darwin/arm64", "freebsd/amd64"} {
		for _, finding := range slices.Concat(checker.check(t, repo.Root, target), checker.check(t, "..", target)) {
			t.Errorf("%s: %s", target, finding)
		}
	}
}

// The check finds what a system lacks and what needs 64 bits, in the bodies of functions and in tests.
func TestOtherSystemsBite(t *testing.T) {
	kit.LongOnly(t, "runs go list")
	dir := t.TempDir()
	for name, source := range map[string]string{
		"go.mod":    "module m\ngo 1.25",
		"a.go":      `package m; import "syscall"; func f() { syscall.Kill(0, 0) }`,
		"a_test.go": "package m_test; func g() int { return 1 << 40 }",
	} {
		kit.Check(t, os.WriteFile(filepath.Join(dir, name), []byte(source), 0o600))
	}
	checker := newTypeChecker()
	for target, want := range map[string]int{"linux/amd64": 0, "linux/386": 1, "windows/amd64": 1, "windows/386": 2} {
		kit.Eq(t, "errors on "+target, len(checker.check(t, dir, target)), want)
	}
}
