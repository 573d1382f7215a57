// Package host describes the machine and reads its counters, for the benchmarks and for runnel perf.
//
// It imports nothing of the module: a comparison of two commits copies it into both, with the benchmarks.
package host

import (
	"cmp"
	"fmt"
	"runtime"
)

// An Environment holds what is needed to compare the figures of different runs.
type Environment struct {
	Go         string `json:"go"`
	OS         string `json:"os"`
	Arch       string `json:"arch"`
	Kernel     string `json:"kernel,omitempty"`
	CPU        string `json:"cpu,omitempty"`
	CPUs       int    `json:"cpus"`
	GOMAXPROCS int    `json:"gomaxprocs"`
	Dir        string `json:"dir"`
	FileSystem string `json:"file_system,omitempty"` // of dir
}

// Describe returns the environment of a run in dir.
func Describe(dir string) Environment {
	return Environment{
		Go: runtime.Version(), OS: runtime.GOOS, Arch: runtime.GOARCH,
		Kernel: kernel(), CPU: procField("/proc/cpuinfo", "model name"),
		CPUs: runtime.NumCPU(), GOMAXPROCS: runtime.GOMAXPROCS(0),
		Dir: dir, FileSystem: describeFileSystem(dir),
	}
}

// String is the line that stands beside every table of figures.
func (e Environment) String() string {
	return fmt.Sprintf("%d of %d CPUs (%s), %s/%s %s, %s, %s.", e.GOMAXPROCS, e.CPUs, cmp.Or(e.CPU, "unknown"),
		e.OS, e.Arch, e.Kernel, cmp.Or(e.FileSystem, e.Dir), e.Go)
}

// IsInMemory reports whether the directory is on tmpfs, where a sync does nothing.
func (e Environment) IsInMemory() bool { return e.FileSystem == "tmpfs" }
