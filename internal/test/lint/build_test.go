package lint

import (
	"fmt"
	"go/types"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The time of a build depends on the machine, but its causes can be counted. Raise a limit only for something that is worth the
// seconds that it adds to each build; "Build times" in docs/dev/testing.md has the alternatives.

// maxGenericMethods limits, by package, the methods of generic types that its exported names reach.
var maxGenericMethods = map[string]int{
	"stream":            0,
	"stream/job":        0,
	"stream/cron":       0,
	"stream/outbox":     0,
	"stream/streamtest": 0,
	"stream/cluster":    0,
	"stream/wire":       0,
	"stream/web":        0,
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
	packages := newTypeChecker().declarations(t, moduleRoot, patterns...)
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

var _ = kit.Check
