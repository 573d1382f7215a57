package lint

import (
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// checkInstalledModules finds imports of internal packages in the modules below stream, which users install. The go
// command allows those imports, but a program may combine such a module with a later engine, whose internals differ.
func checkInstalledModules(t *testing.T, root fs.FS) (modules int, findings []string) {
	err := fs.WalkDir(root, "stream", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Base(name) != "go.mod" {
			return err
		}
		modules++
		return fs.WalkDir(root, path.Dir(name), func(name string, _ fs.DirEntry, err error) error {
			if err == nil && strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go") {
				findings = append(findings, uncoveredImports(t, root, name)...)
			}
			return err
		})
	})
	kit.Check(t, err)
	return modules, findings
}

// uncoveredImports reports the packages of the engine that a file imports, and that the promises to users do not cover.
func uncoveredImports(t *testing.T, root fs.FS, name string) (findings []string) {
	src := kit.Must(fs.ReadFile(root, name))(t)
	f := kit.Must(parser.ParseFile(token.NewFileSet(), name, src, parser.ImportsOnly))(t)
	for _, spec := range f.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value)
		if pkg, ours := strings.CutPrefix(imported, module+"/"); ours && !within(pkg, "stream") {
			findings = append(findings, fmt.Sprintf("%s imports %s: use only stream and below", name, pkg))
		}
	}
	return findings
}

func TestInstalledModulesUsePublicPackages(t *testing.T) {
	repo.Watch(t)
	modules, findings := checkInstalledModules(t, os.DirFS(repo.Root))
	for _, f := range findings {
		t.Error(f)
	}
	if modules < 2 {
		t.Errorf("%d modules were read, but there are stream/otel and stream/watermill", modules)
	}
}

func TestRuleForInstalledModulesBites(t *testing.T) {
	imports := func(pkg string) *fstest.MapFile {
		return &fstest.MapFile{Data: fmt.Appendf(nil, "package p\nimport %q", module+"/"+pkg)}
	}
	_, findings := checkInstalledModules(t, fstest.MapFS{
		"stream/a.go":            imports("internal/kafka"),
		"stream/m/go.mod":        {},
		"stream/m/a.go":          imports("stream/cluster"),
		"stream/m/a_test.go":     imports("internal/test/kit"),
		"stream/m/deeper/bad.go": imports("internal/kafka"),
	})
	if len(findings) != 1 || !strings.Contains(findings[0], "bad.go") {
		t.Errorf("findings: %q", findings)
	}
}
