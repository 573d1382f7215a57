package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
)

// A real broker's files can be dumped and imported.
func TestImportAndDump(t *testing.T) {
	f := newFixture(t, closed, nil)
	testkit.Check(t, os.CopyFS(filepath.Join(f.tmp, "kafka"), os.DirFS("../../internal/offline/testdata/kafka")))
	f.transcript("dump")
	f.transcript("import")
}
