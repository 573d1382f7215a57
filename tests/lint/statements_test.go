package lint

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// checkHeaders refuses a statement in the header of an if or a switch unless it sets something that is then tested. A
// reader takes the header for a question, and overlooks what else it does.
func (f *file) checkHeaders() {
	ast.Inspect(f.ast, func(n ast.Node) bool {
		if init, tested := headerOf(n); init != nil && !setsAny(init, tested) {
			f.report(init.Pos(), "the header hides a side effect: make it a statement of its own")
		}
		return true
	})
}

// checkAssignments refuses a statement that assigns three or more values: a reader has to count commas to pair them.
// The results of one call are one value. Tests are exempt.
func (f *file) checkAssignments() {
	if f.test {
		return
	}
	for n := range ast.Preorder(f.ast) {
		if assignment, ok := n.(*ast.AssignStmt); ok && len(assignment.Rhs) >= 3 {
			f.report(n.Pos(), "the statement assigns %d values: give each its own", len(assignment.Rhs))
		}
	}
}

// headerOf returns the first statement of an if or a switch, and what is tested after it.
func headerOf(n ast.Node) (init ast.Stmt, tested []ast.Node) {
	switch n := n.(type) {
	case *ast.IfStmt:
		return n.Init, []ast.Node{n.Cond}
	case *ast.TypeSwitchStmt:
		return n.Init, []ast.Node{n.Assign}
	case *ast.SwitchStmt:
		if n.Tag != nil {
			return n.Init, []ast.Node{n.Tag}
		}
		for _, clause := range n.Body.List {
			for _, condition := range clause.(*ast.CaseClause).List {
				tested = append(tested, condition)
			}
		}
		return n.Init, tested
	}
	return nil, nil
}

// setsAny reports whether a statement assigns to an expression that occurs in tested.
func setsAny(stmt ast.Stmt, tested []ast.Node) bool {
	set := map[string]bool{}
	switch stmt := stmt.(type) {
	case *ast.IncDecStmt:
		set[types.ExprString(stmt.X)] = true
	case *ast.AssignStmt:
		for _, target := range stmt.Lhs {
			set[types.ExprString(target)] = true
		}
	}
	for _, root := range tested {
		for n := range ast.Preorder(root) {
			if expr, ok := n.(ast.Expr); ok && set[types.ExprString(expr)] {
				return true
			}
		}
	}
	return false
}

func TestHeaderRule(t *testing.T) {
	for header, refused := range map[string]bool{
		"if err := f(); err != nil {":       false,
		"if _, p.ok = f(); !p.ok {":         false,
		"if p.n--; p.n == 0 {":              false,
		"switch v := f(); { case v > 0:":    false,
		"if p.unsaved = false; p.deleted {": true,
		"if mu.Unlock(); closed {":          true,
		"if v := f(); ok {":                 true,
		"switch f(); kind {":                true,
	} {
		findings := kit.Must(check("log/a.go", "package log\nfunc _() {\n"+header+"\n}\n}"))(t)
		if got := strings.Contains(strings.Join(findings, ""), "side effect"); got != refused {
			t.Errorf("%s: refused is %v, want %v", header, got, refused)
		}
	}
}

func TestAssignmentRule(t *testing.T) {
	for statement, refused := range map[string]bool{
		"a, b = b, a":        false,
		"a, b, c := f()":     false,
		"a, b, c := 1, 2, 3": true,
	} {
		findings := kit.Must(check("log/a.go", "package log\nfunc _() {\n"+statement+"\n}"))(t)
		if got := len(findings) > 0; got != refused {
			t.Errorf("%s: refused is %v, want %v", statement, got, refused)
		}
	}
}
