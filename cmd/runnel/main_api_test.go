package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const apiList = "testdata/api.list"

var publicPackages = []string{
	"stream", "stream/cluster", "stream/cron", "stream/inspect", "stream/streamtest", "stream/watermill", "stream/wire",
	"stream/job", "stream/otel", "stream/outbox", "stream/prom", "stream/remote", "stream/remote/bucket", "stream/state", "stream/web",
}

// The golden file lists the exported names, commands and flags, so that a change shows in a diff. -update writes it.
func TestPublicAPI(t *testing.T) {
	now := commandLines(newApp(t.Context(), nil, io.Discard, io.Discard).rootCommand())
	for _, pkg := range publicPackages {
		now = append(now, packageLines(t, pkg)...)
	}
	slices.Sort(now)
	now = slices.Compact(now)
	if *update {
		kit.Check(t, os.WriteFile(apiList, []byte(strings.Join(now, "\n")+"\n"), 0o644))
	}
	listed := strings.FieldsFunc(string(kit.Must(os.ReadFile(apiList))(t)), func(r rune) bool {
		return r == '\n' || r == '\r'
	})
	for _, line := range slices.Concat(listed, now) {
		if slices.Contains(listed, line) != slices.Contains(now, line) {
			t.Errorf("%s differs; write it with -update: %s", apiList, line)
		}
	}
}

// commandLines lists a command, its flags and its subcommands.
func commandLines(c *cobra.Command) []string {
	lines := []string{c.CommandPath()}
	for _, alias := range c.Aliases {
		lines = append(lines, c.Parent().CommandPath()+" "+alias)
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		lines = append(lines, c.CommandPath()+" --"+f.Name)
		if f.Shorthand != "" {
			lines = append(lines, c.CommandPath()+" -"+f.Shorthand)
		}
	})
	for _, sub := range c.Commands() {
		lines = append(lines, commandLines(sub)...)
	}
	return lines
}

// packageLines lists the exported declarations of a package. It leaves out the members of aliases, and the types of constants.
func packageLines(t *testing.T, pkg string) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, pkg+": "+fmt.Sprintf(format, args...)) }
	for _, name := range kit.Must(filepath.Glob(filepath.Join("..", "..", pkg, "*.go")))(t) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file := kit.Must(parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution))(t)
		ast.FileExports(file)
		dropParameterNames(file)
		for _, decl := range file.Decls {
			switch decl := decl.(type) {
			case *ast.FuncDecl:
				listFunc(decl, add)
			case *ast.GenDecl:
				listSpecs(decl, add)
			}
		}
	}
	return lines
}

// dropParameterNames removes the names of parameters and results, which may change.
func dropParameterNames(file *ast.File) {
	unnamed := func(list *ast.FieldList) {
		if list == nil {
			return
		}
		var fields []*ast.Field
		for _, field := range list.List {
			for range max(len(field.Names), 1) {
				fields = append(fields, &ast.Field{Type: field.Type})
			}
		}
		list.List = fields
	}
	ast.Inspect(file, func(n ast.Node) bool {
		if fn, ok := n.(*ast.FuncType); ok {
			unnamed(fn.Params)
			unnamed(fn.Results)
		}
		return true
	})
}

type addLine func(format string, args ...any)

func listFunc(fn *ast.FuncDecl, add addLine) {
	signature := strings.TrimPrefix(types.ExprString(fn.Type), "func")
	if fn.Recv == nil {
		add("func %s%s", fn.Name, signature)
		return
	}
	receiver := types.ExprString(fn.Recv.List[0].Type)
	if ast.IsExported(strings.TrimPrefix(receiver, "*")) {
		add("func (%s) %s%s", receiver, fn.Name, signature)
	}
}

func listSpecs(decl *ast.GenDecl, add addLine) {
	for _, spec := range decl.Specs {
		switch spec := spec.(type) {
		case *ast.ValueSpec:
			for _, name := range spec.Names {
				add("%s %s", decl.Tok, name)
			}
		case *ast.TypeSpec:
			listType(spec, add)
		}
	}
}

func listType(spec *ast.TypeSpec, add addLine) {
	var kind string
	var members []*ast.Field
	switch typ := spec.Type.(type) {
	case *ast.StructType:
		kind, members = "struct", typ.Fields.List
	case *ast.InterfaceType:
		kind, members = "interface", typ.Methods.List
	default:
		add("type %s", spec.Name)
		return
	}
	add("type %s %s", spec.Name, kind)
	for _, member := range members {
		if len(member.Names) == 0 {
			add("type %s %s has %s", spec.Name, kind, types.ExprString(member.Type))
		}
		for _, name := range member.Names {
			add("type %s %s has %s %s", spec.Name, kind, name, types.ExprString(member.Type))
		}
	}
}
