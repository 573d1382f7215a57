package lint

import (
	"go/ast"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// ledgerFields has the fields of a queue's ledger that a part may set, by the part.
var ledgerFields = map[string][]string{
	"lease":    {"Settings", "AreSettingsUnsaved"},
	"member":   {"Settings", "AreSettingsUnsaved", "IsOpen"},
	"mail":     {"Edits"},
	"notes":    {"Edits"},
	"operator": {"Settings", "AreSettingsUnsaved"},
}

// ledgerNames are the variables and fields by which the parts know a ledger and its partitions.
var ledgerNames = []string{"q", "queue", "Queue", "p", "other", "partition", "Home"}

// checkLedger refuses that a part of the queue sets a field of the ledger. The compiler cannot, since the parts read those.
func (f *file) checkLedger() {
	part, isPart := strings.CutPrefix(f.pkg, "internal/queue/")
	if !isPart || !slices.Contains(queueParts[part], "ledger") || f.test {
		return
	}
	for n := range ast.Preorder(f.ast) {
		var targets []ast.Expr
		switch n := n.(type) {
		case *ast.AssignStmt:
			targets = n.Lhs
		case *ast.IncDecStmt:
			targets = []ast.Expr{n.X}
		}
		for _, target := range targets {
			if field := ledgerFieldOf(target); field != "" && !slices.Contains(ledgerFields[part], field) {
				f.report(target.Pos(), "sets the ledger's %s, which is for package queue", field)
			}
		}
	}
}

// ledgerFieldOf returns the field of the ledger that an expression is a part of, or "".
func ledgerFieldOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.IndexExpr:
		return ledgerFieldOf(e.X)
	case *ast.SelectorExpr:
		owner, _ := e.X.(*ast.Ident)
		if outer, ok := e.X.(*ast.SelectorExpr); ok {
			owner = outer.Sel
		}
		if owner != nil && slices.Contains(ledgerNames, owner.Name) && e.Sel.IsExported() {
			return e.Sel.Name
		}
		return ledgerFieldOf(e.X)
	}
	return ""
}

func TestLedgerRule(t *testing.T) {
	for statement, refusals := range map[string]int{
		"p.Limit = 0":                1,
		"p.Queue.Now.Wall++":         1,
		"delete(b.seen, p.Limit)":    0,
		"b.queue.Topics[name] = nil": 1,
		"p.Queue.Edits++":            0,
	} {
		findings := kit.Must(check("internal/queue/notes/a.go", "package notes\nfunc f() { "+statement+" }"))(t)
		kit.Eq(t, statement, len(findings), refusals)
	}
}
