package main

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A backup can be made of a closed directory and through the socket, and restored. Other destinations are refused.
func TestBackup(t *testing.T) {
	kit.Slow(t)
	// Only a closed directory has producer snapshots to copy.
	transcripts(t, "backup", fillOrders, `[\d.]+ \w*B copied`, "N B copied", `"copied_bytes":\d+`, `"copied_bytes":N`,
		`reused_bytes":[1-9]\d*`, `reused_bytes":N`,
		`[1-9][\d.]* \w*B of metadata`, "N B of metadata", `metadata_bytes":[1-9]\d*`, `metadata_bytes":N`)
}
