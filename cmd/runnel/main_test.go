package main

import (
	"errors"
	"os"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

// asCommandVariable makes the test binary act as the command.
const asCommandVariable = "RUNNEL_TEST_AS_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommandVariable) != "" {
		main()
	}
	if len(os.Args) > 1 && os.Args[1] == asServiceArgument {
		actAsService(os.Args[2:])
	}
	// No test may use the keys or the role of this machine.
	if err := errors.Join(realminio.SetEnvironment(), os.Unsetenv(keyVariable)); err != nil {
		panic(err)
	}
	vfs.SkipSyncs(kit.PlainForm())
	m.Run()
}
