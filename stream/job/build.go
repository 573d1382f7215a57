package job

import (
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"io"
	"os"
	"reflect"
	"runtime"
	"runtime/debug"
	"sync"
)

// buildOf returns a number that changes with the program, and with the function that a test or a flag has chosen as a handler. It is not 0.
func buildOf(handler any) int64 {
	entry := reflect.ValueOf(handler).Pointer()
	file, line := runtime.FuncForPC(entry).FileLine(entry)
	hash := fnv.New64a()
	fmt.Fprint(hash, executable(), file, line)
	return int64(hash.Sum64() | 1)
}

// executable returns a text that stands for the contents of the program's file. The build information alone would not do, since it knows
// nothing of changes that are not committed.
var executable = sync.OnceValue(func() string {
	path := "/proc/self/exe" // which stays the running program when a deploy replaces its file
	if runtime.GOOS != "linux" {
		path, _ = os.Executable()
	}
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	size := int64(0)
	if f, err := os.Open(path); err == nil { // a program may be executable without being readable
		defer f.Close()
		size, _ = io.Copy(sum, f)
	}
	info, _ := debug.ReadBuildInfo()
	return fmt.Sprint(size, sum.Sum32(), info)
})
