package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A real broker's files can be dumped and imported.
func TestImportAndDump(t *testing.T) {
	f := newFixture(t, closed, nil)
	kit.Check(t, os.CopyFS(filepath.Join(f.tmp, "kafka"), os.DirFS("../../internal/tool/offline/testdata/kafka")))
	f.transcript("dump")
	f.transcript("import")
}
