package lint

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// The time of a build depends on the machine, but its causes can be counted. Raise a limit only for something that is worth the
// seconds that it adds to each build; "Build times" in docs/dev/testing.md has the alternatives.

// maxGenericMethods limits, by package, the methods of generic types that its exported names reach.
var maxGenericMethods = map[string]int{
	"stream":            292,
	"stream/job":        240,
	"stream/state":      241,
	"stream/cron":       240,
	"stream/outbox":     252,
	"stream/streamtest": 306,
	"stream/cluster":    290,
	"stream/wire":       280,
	"stream/web":        280,
}

// A reach collects the instances of generic types that can be reached from some types: through fields, elements and the
// signatures of methods, exported or not. Go compiles the methods of all of them for each package that uses those types.
type reach struct {
	seen      map[string]bool
	instances map[string]instance // by name
}

type instance struct {
	*types.Named
	path string // the named types through which it was first reached
}

// reachOf starts from all exported names of a package.
func reachOf(p *types.Package) *reach {
	r := &reach{seen: map[string]bool{}, instances: map[string]instance{}}
	for _, name := range p.Scope().Names() {
		if object := p.Scope().Lookup(name); object.Exported() {
			r.visit(object.Type(), name)
		}
	}
	return r
}

func (r *reach) visit(t types.Type, path string) {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		r.visitNamed(t, path)
	case *types.Map:
		r.visit(t.Key(), path)
		r.visit(t.Elem(), path)
	case interface{ Elem() types.Type }: // a pointer, a slice, an array or a channel
		r.visit(t.Elem(), path)
	case *types.Struct:
		for field := range t.Fields() {
			r.visit(field.Type(), path+"."+field.Name())
		}
	case *types.Interface:
		for method := range t.Methods() {
			r.visit(method.Type(), path+"."+method.Name())
		}
	case *types.Signature:
		r.visit(t.Params(), path)
		r.visit(t.Results(), path)
	case *types.Tuple:
		for v := range t.Variables() {
			r.visit(v.Type(), path)
		}
	}
}

func (r *reach) visitNamed(t *types.Named, path string) {
	name := t.String()
	if r.seen[name] {
		return
	}
	r.seen[name] = true
	if t.TypeArgs().Len() > 0 && t.NumMethods() > 0 {
		r.instances[name] = instance{t, path}
	}
	for argument := range t.TypeArgs().Types() {
		r.visit(argument, path)
	}
	r.visit(t.Underlying(), path)
	for method := range t.Methods() {
		r.visit(method.Type(), path+"."+method.Name()+"()")
	}
}

func (r *reach) methods() (n int) {
	for _, i := range r.instances {
		n += i.NumMethods()
	}
	return n
}

// String lists the instances, each with its number of methods and a way to it.
func (r *reach) String() string {
	var lines strings.Builder
	for _, name := range slices.Sorted(maps.Keys(r.instances)) {
		i := r.instances[name]
		fmt.Fprintf(&lines, "%3d %s, through %s\n", i.NumMethods(), name, i.path)
	}
	return strings.ReplaceAll(lines.String(), module+"/", "")
}

// A package of a user compiles quickly, because Runnel's public types reach few generic methods, and none of pebble or btree.
func TestGenericMethodsInReach(t *testing.T) {
	var patterns []string
	for name := range maxGenericMethods {
		patterns = append(patterns, "./"+name)
	}
	packages := newTypeChecker().declarations(t, repo.Root, patterns...)
	for name, limit := range maxGenericMethods {
		r := reachOf(packages[module+"/"+name])
		t.Logf("%s reaches %d generic methods", name, r.methods())
		if r.methods() > limit {
			t.Errorf("%s reaches %d generic methods, and may reach %d:\n%v", name, r.methods(), limit, r)
		}
		for _, i := range r.instances {
			if from := i.Obj().Pkg().Path(); within(from, "github.com/cockroachdb") || within(from, "github.com/google/btree") {
				t.Errorf("%s reaches %v through %s", name, i.Named, i.path)
			}
		}
	}
}

// The count follows unexported fields and methods, but does not look behind an interface or into a function.
func TestReachIsCounted(t *testing.T) {
	const generic = "package p; type tree[T any] struct{}; func (tree[T]) a() {}; func (tree[T]) b() {}; "
	for source, want := range map[string]int{
		"type T struct{ a *tree[int]; b map[int][]tree[int] }":   2,
		"type T struct{ a tree[int]; b func(tree[bool]) }":       4,
		"type T struct{}; func (T) m() (t tree[int]) { return }": 2,
		"type T interface{ m(chan tree[int]) }":                  2,
		"type T struct{ a any }; func f(tree[int]) {}":           0,
	} {
		fset := token.NewFileSet()
		file := kit.Must(parser.ParseFile(fset, "p.go", generic+source, 0))(t)
		p := kit.Must(new(types.Config).Check("p", fset, []*ast.File{file}, nil))(t)
		kit.Eq(t, source, reachOf(p).methods(), want)
	}
}

// maxTestBinaries limits the binaries of go test ./... in the engine's module. Each is linked anew in every run.
const maxTestBinaries = 85

// testBuilds returns the binaries that go test ./... links in dir. It also returns the packages that it compiles once more
// because they import a package with inner tests, whose other tests import them.
func testBuilds(t *testing.T, dir string) (binaries, compiledAgain []string) {
	for _, p := range listPackages(t, dir, "linux/amd64", "-test", "./...") {
		if p.isTestBinary() {
			binaries = append(binaries, p.ImportPath)
		} else if p.ForTest != "" && !strings.HasPrefix(p.ImportPath, p.ForTest+" ") && !strings.HasPrefix(p.ImportPath, p.ForTest+"_test ") {
			compiledAgain = append(compiledAgain, p.ImportPath)
		}
	}
	return binaries, compiledAgain
}

// go test ./... links few binaries, and compiles no package again for the tests of another.
func TestBuildsOfTests(t *testing.T) {
	binaries, compiledAgain := testBuilds(t, repo.Root)
	if len(binaries) > maxTestBinaries {
		t.Errorf("there are %d test binaries, and may be %d: put a few tests beside others", len(binaries), maxTestBinaries)
	}
	// Job imports cron to rehearse schedules, and the examples in cron's documentation need job.
	const forExamples = module + "/stream/job [" + module + "/stream/cron.test]"
	for _, p := range slices.DeleteFunc(compiledAgain, func(p string) bool { return p == forExamples }) {
		t.Errorf("%s is compiled again: move the tests that import it to a folder tests below their package", p)
	}
}

func TestBuildsOfTestsAreCounted(t *testing.T) {
	dir := t.TempDir()
	kit.Check(t, os.CopyFS(dir, fstest.MapFS{
		"go.mod":              {Data: []byte("module m\ngo 1.25")},
		"low/low.go":          {Data: []byte("package low")},
		"low/inner_test.go":   {Data: []byte("package low")},
		"low/outer_test.go":   {Data: []byte(`package low_test; import _ "m/high"`)},
		"low/tests/a_test.go": {Data: []byte(`package low_test; import _ "m/high"`)},
		"high/high.go":        {Data: []byte(`package high; import _ "m/low"`)},
	}))
	binaries, compiledAgain := testBuilds(t, dir)
	kit.Eq(t, "binaries", binaries, []string{"m/low.test", "m/low/tests.test"})
	kit.Eq(t, "compiled again", compiledAgain, []string{"m/high [m/low.test]"})
}
