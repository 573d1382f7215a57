package streamtest

import (
	"context"
	"fmt"
	"io"
	"path"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// trialTB is the testing.TB of a program. It reports to the run instead of the test.
type trialTB struct {
	testing.TB
	p       *program
	helpers sync.Map // function names

	mu       sync.Mutex
	cleanups []func()
}

func (t *trialTB) Context() context.Context { return t.p.ctx }
func (t *trialTB) Output() io.Writer        { return t.p.run }
func (t *trialTB) Failed() bool             { return t.p.run.failed() }
func (t *trialTB) Skipped() bool            { return t.p.run.skipped.Load() }

func (t *trialTB) Log(args ...any)   { fmt.Fprintf(t.p.run, "%s: %s", t.caller(), fmt.Sprintln(args...)) }
func (t *trialTB) Error(args ...any) { t.p.fail("%s: %s", t.caller(), fmt.Sprintln(args...)) }
func (t *trialTB) Fatal(args ...any) { t.Error(args...); t.exit() }
func (t *trialTB) Skip(args ...any)  { t.Log(args...); t.SkipNow() }
func (t *trialTB) FailNow()          { t.Fail(); t.exit() }

func (t *trialTB) Logf(format string, args ...any)   { t.Log(fmt.Sprintf(format, args...)) }
func (t *trialTB) Errorf(format string, args ...any) { t.Error(fmt.Sprintf(format, args...)) }
func (t *trialTB) Fatalf(format string, args ...any) { t.Fatal(fmt.Sprintf(format, args...)) }
func (t *trialTB) Skipf(format string, args ...any)  { t.Skip(fmt.Sprintf(format, args...)) }

func (t *trialTB) Fail() {
	if !t.p.failed.Load() {
		t.Error(t.p.role, "has failed")
	}
}

func (t *trialTB) SkipNow() {
	if !t.p.excused() {
		t.p.run.skipped.Store(true)
	}
	t.exit()
}

func (t *trialTB) exit() {
	t.p.abort()
	runtime.Goexit()
}

// Cleanup registers fn for the end of the program, which in the first workload is after the crash.
func (t *trialTB) Cleanup(fn func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cleanups = append(t.cleanups, fn)
}

func (t *trialTB) nextCleanup() (fn func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := len(t.cleanups); n > 0 {
		fn, t.cleanups = t.cleanups[n-1], t.cleanups[:n-1]
	}
	return fn
}

func (t *trialTB) Helper() {
	var pc [1]uintptr
	runtime.Callers(2, pc[:])
	f, _ := runtime.CallersFrames(pc[:]).Next()
	t.helpers.Store(f.Function, nil)
}

// caller returns the innermost line of the program that is not in a helper.
func (t *trialTB) caller() (line string) {
	var pcs [32]uintptr
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs[:])])
	for more := true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		if strings.Contains(f.Function, "/stream/streamtest.") || strings.HasPrefix(f.Function, "runtime.") {
			continue
		}
		line = fmt.Sprintf("%s:%d", path.Base(f.File), f.Line)
		if _, helper := t.helpers.Load(f.Function); !helper {
			break
		}
	}
	return line
}
