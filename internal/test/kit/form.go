package kit

import (
	"flag"
	"os"
)

// formVariable tells a test binary that runs as a child of another which form that one runs.
const formVariable = "RUNNEL_TEST_FORM"

// PlainForm reports whether this test binary runs the plain form without benchmarks, or is a child of one that does.
// Call it first in TestMain, also in a child that has flags of its own:
//
//	vfs.SkipSyncs(kit.PlainForm())
func PlainForm() bool {
	if form := os.Getenv(formVariable); form != "" {
		return form == "plain"
	}
	flag.Parse()
	form := "plain"
	if Long() || flag.Lookup("test.bench").Value.String() != "" {
		form = "long"
	}
	if err := os.Setenv(formVariable, form); err != nil {
		panic(err)
	}
	return form == "plain"
}
