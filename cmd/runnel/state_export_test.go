package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The file of an export appears whole or not at all, and takes the place of another only if that is asked for.
func TestExportFileIsAtomic(t *testing.T) {
	dir := t.TempDir()
	e := &stateExporter{file: filepath.Join(dir, "export")}
	write := func(then func() error) error {
		return e.writeFile(func(w io.Writer) error {
			kit.Must(io.WriteString(w, "new"))(t)
			return then()
		})
	}
	expect := func(content string) {
		t.Helper()
		kit.Eq(t, "content", string(kit.Must(os.ReadFile(e.file))(t)), content)
		kit.Eq(t, "files", len(kit.Must(os.ReadDir(dir))(t)), 1)
	}

	err := write(func() error { return os.WriteFile(e.file, []byte("written meanwhile"), 0o644) })
	kit.Contains(t, err.Error(), "--overwrite")
	expect("written meanwhile")

	e.overwrite = true
	kit.Is(t, write(func() error { return context.Canceled }), context.Canceled)
	expect("written meanwhile")

	kit.Check(t, write(func() error { return nil }))
	expect("new")
	if runtime.GOOS != "windows" {
		kit.Eq(t, "mode", kit.Must(os.Stat(e.file))(t).Mode(), 0o600)
	}
}

// An export shows no character that a terminal acts on.
func TestStateExportOnTerminal(t *testing.T) {
	f := newFixture(t, closed, fillShop)
	for _, isTerminal := range []bool{false, true} {
		var out strings.Builder
		a := newApp(t.Context(), nil, &out, io.Discard)
		a.out.terminal = isTerminal
		kit.Eq(t, "status", a.execute(f.args("state export $DIR shop")), 0)
		kit.Eq(t, "has a right-to-left override", strings.Contains(out.String(), "\u202e"), !isTerminal)
	}
}
