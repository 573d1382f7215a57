package main

import (
	"archive/zip"
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// What an earlier version's import, repair, serve and backup have written stays readable and writable. The server was
// killed while librdkafka had a static member and an open transaction. Never regenerate the archive. (F15)
func TestOldDirectoryAndBackup(t *testing.T) {
	f := newFixture(t, closed, nil)
	archive := kit.Must(zip.OpenReader("testdata/v1-tools.zip"))(t)
	defer archive.Close()
	kit.Check(t, os.CopyFS(filepath.Join(f.tmp, "old"), archive))
	f.mask(`[\d.]+ \w*B of metadata`, "N B of metadata") // the size of the store is up to pebble
	f.transcript("v1-tools")
}
