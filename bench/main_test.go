package main

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.ShortForm())
	goleak.VerifyTestMain(m)
}
