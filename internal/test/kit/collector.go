package kit

import (
	"os"
	"runtime/debug"
	"slices"
	"strings"
)

// The plain form has small heaps, on which the garbage collector would run hundreds of times a second. The long form and
// benchmarks keep Go's default, since some of them measure memory. No flag is parsed yet, and many packages have no TestMain.
func init() {
	isMeasuring := func(arg string) bool { return strings.HasPrefix(arg, "-long") || strings.HasPrefix(arg, "-test.bench") }
	if os.Getenv("GOGC") == "" && os.Getenv(formVariable) != "long" && !slices.ContainsFunc(os.Args[1:], isMeasuring) {
		debug.SetGCPercent(400)
	}
}
