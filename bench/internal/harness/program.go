package harness

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"runtime"
	"runtime/pprof"
	"syscall"
)

// Exit statuses of the programs.
const (
	ExitOK     = 0
	ExitFailed = 1
	ExitUsage  = 2
)

// Interruptible returns a context that the first Ctrl-C ends, so that a run can remove its files. The second one ends
// the process.
func Interruptible() context.Context {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx
}

// Profiles names the files for the profiles of a run. An empty name means no profile.
type Profiles struct {
	CPU, Allocations string
}

// Start begins to profile. stop writes the files.
func (p Profiles) Start() (stop func() error, err error) {
	if p.CPU == "" {
		return p.writeAllocations, nil
	}
	file, err := os.Create(p.CPU)
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(file); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return func() error {
		pprof.StopCPUProfile()
		return errors.Join(file.Close(), p.writeAllocations())
	}, nil
}

func (p Profiles) writeAllocations() error {
	if p.Allocations == "" {
		return nil
	}
	file, err := os.Create(p.Allocations)
	if err != nil {
		return err
	}
	runtime.GC() // the profile is as of the last collection
	return errors.Join(pprof.Lookup("allocs").WriteTo(file, 0), file.Close())
}
