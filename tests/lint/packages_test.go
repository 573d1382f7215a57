package lint

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// rigDir has helpers that tests of several packages share. The rules follow a test into them.
const rigDir = "internal/test/rig"

// A pkg is a package whose own names and those of rigDir are resolved. Of other imports, the rules need only the paths.
type pkg struct {
	fset  *token.FileSet
	files []*ast.File // with those of rigDir, if it imports that
	info  types.Info
}

// checkPackages applies the rules that span files. sources holds the files by their path below the module's root.
func checkPackages(t *testing.T, sources map[string]string) (findings []string) {
	for _, p := range loadPackages(t, sources) {
		findings = slices.Concat(findings, p.checkHalves(), p.checkSleeps())
	}
	slices.Sort(findings)
	return findings
}

func loadPackages(t *testing.T, sources map[string]string) (packages []*pkg) {
	fset, files := token.NewFileSet(), map[string][]*ast.File{}
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		f := kit.Must(parser.ParseFile(fset, name, sources[name], parser.SkipObjectResolution))(t)
		id := path.Join(path.Dir(name), f.Name.Name)
		files[id] = append(files[id], f)
	}
	rigFiles := files[rigDir+"/rig"]
	for id, files := range files {
		p := &pkg{fset, files, types.Info{Uses: map[*ast.Ident]types.Object{}}}
		config := types.Config{Error: func(error) {}}
		config.Importer = importerFunc(func(path string) (*types.Package, error) {
			if path != module+"/"+rigDir {
				return nil, errors.ErrUnsupported
			}
			p.files = slices.Concat(p.files, rigFiles)
			rig, _ := config.Check(path, fset, rigFiles, &p.info)
			return rig, nil
		})
		_, _ = config.Check(id, fset, files, &p.info)
		packages = append(packages, p)
	}
	return packages
}

func (p *pkg) inTest(pos token.Pos) bool {
	name := p.fset.Position(pos).Filename
	return strings.HasSuffix(name, "_test.go") || path.Dir(name) == rigDir
}

// half returns the half of package stream that pos is in, or "".
func (p *pkg) half(pos token.Pos) string {
	for _, half := range []string{"producer", "consumer"} {
		if strings.HasPrefix(p.fset.Position(pos).Filename, "stream/"+half) && !p.inTest(pos) {
			return half
		}
	}
	return ""
}

func (p *pkg) checkHalves() (findings []string) {
	for id, obj := range p.info.Uses {
		if from, to := p.half(id.Pos()), p.half(obj.Pos()); from != "" && to != "" && from != to {
			findings = append(findings, fmt.Sprintf("%v: the %s uses %s of the %s: move it to a shared file",
				p.fset.Position(id.Pos()), from, id.Name, to))
		}
	}
	return findings
}

var testFunc = regexp.MustCompile(`^(Test|Fuzz|Example|Benchmark)`)

// usesOfTests returns, for each test, the names of other packages that it reaches. It follows the functions and
// variables of test files, but not interfaces.
func (p *pkg) usesOfTests() map[*ast.Ident]map[string]bool {
	bodies := map[token.Pos]ast.Node{} // by the position of their names
	var tests []*ast.Ident
	for _, f := range p.files {
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				bodies[n.Name.Pos()] = n
				if testFunc.MatchString(n.Name.Name) {
					tests = append(tests, n.Name)
				}
				return false
			case *ast.ValueSpec:
				bodies[n.Pos()] = n
			}
			return p.inTest(f.Pos())
		})
	}
	uses := map[*ast.Ident]map[string]bool{}
	for _, test := range tests {
		uses[test] = p.importedNames(test.Pos(), bodies)
	}
	return uses
}

func (p *pkg) checkSleeps() (findings []string) {
	for test, used := range p.usesOfTests() {
		tortures := used["streamtest.Torture"] || used["streamtest.TortureReport"]
		sleeps := used["time.Sleep"] || used["kit.Advance"]
		if sleeps && !used["synctest.Test"] && !used["streamtest.Run"] && !tortures {
			findings = append(findings, fmt.Sprintf("%v: %s sleeps: wait for the event, or use virtual time",
				p.fset.Position(test.Pos()), test.Name))
		}
	}
	return findings
}

// importedNames returns the names of other packages, such as "time.Sleep", that a function reaches.
func (p *pkg) importedNames(function token.Pos, bodies map[token.Pos]ast.Node) map[string]bool {
	used, seen := map[string]bool{}, map[token.Pos]bool{}
	for todo := []token.Pos{function}; len(todo) > 0; todo = todo[1:] {
		ast.Inspect(bodies[todo[0]], func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.SelectorExpr:
				x, _ := n.X.(*ast.Ident)
				if imported, ok := p.info.Uses[x].(*types.PkgName); ok {
					used[path.Base(imported.Imported().Path())+"."+n.Sel.Name] = true
				}
			case *ast.Ident:
				if obj := p.info.Uses[n]; obj != nil && bodies[obj.Pos()] != nil && !seen[obj.Pos()] {
					seen[obj.Pos()] = true
					todo = append(todo, obj.Pos())
				}
			}
			return true
		})
	}
	return used
}

// A test is judged together with the shared helpers that it calls.
func TestRulesFollowTheRig(t *testing.T) {
	sources := map[string]string{
		rigDir + "/rig.go": `package rig
			import ("testing/synctest"; "time")
			type Dir struct{}
			func (Dir) Wait() { time.Sleep(1) }
			func InBubble(fn func()) { synctest.Test(nil, fn) }`,
		"stream/tests/engine/a_test.go": `package engine_test
			import "` + module + "/" + rigDir + `"
			func TestA() { rig.InBubble(func() { rig.Dir{}.Wait() }) }
			func TestB() { rig.Dir{}.Wait() }`,
	}
	findings := checkPackages(t, sources)
	kit.Eq(t, "findings", len(findings), 1)
	kit.Contains(t, findings[0], "TestB sleeps")
}

// The rules that span files find what they are for, and nothing else.
func TestPackageRulesBite(t *testing.T) {
	const sleeper = `import clock "time"; type rig struct{}; func (rig) wait() { clock.Sleep(1) }`
	for _, c := range []struct{ a, inA, b, inB, want string }{
		{"producer_a", "func f() { g() }", "consumer", "func g() {}", "the producer uses g"},
		{"producer", "type p struct{ n int }", "consumer_a", "var _ p", "the consumer uses p"},
		{"producer_a", "func f() { g() }", "record", "func g() { f() }", ""},
		{"producer_test", "func f() { g() }", "consumer", "func g() {}", ""},
		{"a_test", sleeper, "b_test", "func TestA() { rig{}.wait() }", "TestA sleeps"},
		{"a_test", sleeper, "b_test", `import "testing/synctest"
			func TestA() { synctest.Test(nil, func() { rig{}.wait() }) }
			func TestB() { rig{}.wait() }`, "TestB sleeps"},
		{"a", sleeper, "b_test", "func TestA() { rig{}.wait() }", ""},
	} {
		got := checkPackages(t, map[string]string{
			"stream/" + c.a + ".go": "package p; " + c.inA,
			"stream/" + c.b + ".go": "package p; " + c.inB,
		})
		if len(got) != min(len(c.want), 1) || !strings.Contains(strings.Join(got, ""), c.want) {
			t.Errorf("%s | %s\nfound %q, want %q", c.inA, c.inB, got, c.want)
		}
	}
}
