package lint

import (
	"go/ast"
	"go/constant"
	"go/types"
	"path"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// stackNames returns the functions that the sources look for with usercode.CalledBy, and the places where an argument is no
// constant of the caller's package.
func stackNames(t *testing.T, sources map[string]string) (names, unknown []string) {
	for _, p := range loadPackages(t, sources) {
		for _, file := range p.files {
			for n := range ast.Preorder(file) {
				call, isCall := n.(*ast.CallExpr)
				if !isCall || p.inTest(n.Pos()) || !strings.HasSuffix("."+types.ExprString(call.Fun), ".CalledBy") {
					continue
				}
				for _, argument := range call.Args {
					if name, ok := p.stringValue(argument); ok {
						names = append(names, name)
					} else {
						unknown = append(unknown, p.fset.Position(argument.Pos()).String())
					}
				}
			}
		}
	}
	return names, unknown
}

// stringValue returns the value of a literal or of a named constant.
func (p *pkg) stringValue(e ast.Expr) (string, bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		return constant.StringVal(constant.MakeFromLiteral(e.Value, e.Kind, 0)), true
	case *ast.Ident:
		if c, ok := p.info.Uses[e].(*types.Const); ok {
			return constant.StringVal(c.Val()), true
		}
	}
	return "", false
}

// splitStackName splits a name such as "a/b.(*T).m" into "a/b" and "(*T).m".
func splitStackName(name string) (pkg, function string) {
	dir, last := path.Split(name)
	pkg, function, _ = strings.Cut(last, ".")
	return dir + pkg, function
}

// hasFunction reports whether a stack trace can show a function of p by this name: f, T.m or (*T).m. A generic one has another.
func hasFunction(p *types.Package, name string) bool {
	for _, declared := range p.Scope().Names() {
		switch object := p.Scope().Lookup(declared).(type) {
		case *types.Func:
			if declared == name {
				return object.Signature().TypeParams().Len() == 0
			}
		case *types.TypeName:
			named, ok := object.Type().(*types.Named)
			if !ok || named.TypeParams().Len() > 0 {
				continue
			}
			for method := range named.Methods() {
				receiver := declared
				if _, isPointer := method.Signature().Recv().Type().(*types.Pointer); isPointer {
					receiver = "(*" + declared + ")"
				}
				if receiver+"."+method.Name() == name {
					return true
				}
			}
		}
	}
	return false
}

// Each function that usercode.CalledBy looks for exists. After a rename or a move, the compiler would not notice, and CalledBy
// would never find it.
func TestFunctionsSoughtOnTheStackExist(t *testing.T) {
	names, unknown := stackNames(t, readTree(t))
	kit.Eq(t, "arguments that are no constants", unknown, nil)
	kit.Contains(t, strings.Join(names, " "), "runtime.gopanic", module+"/stream.", module+"/stream/job.")

	packages := newTypeChecker().declarations(t, repo.Root, "./stream/...")
	for _, name := range names {
		pkg, function := splitStackName(name)
		if packages[pkg] == nil || !hasFunction(packages[pkg], function) {
			t.Errorf("usercode.CalledBy looks for %s, which does not exist", name)
		}
	}

	for name, want := range map[string]bool{
		"(*Mutex).Lock": true, "OnceFunc": true, "Mutex.Lock": false, "(*Mutex).Open": false, "OnceValue": false,
	} {
		kit.Eq(t, "package sync has "+name, hasFunction(packages["sync"], name), want)
	}
}
