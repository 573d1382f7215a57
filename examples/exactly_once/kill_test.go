package main

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// With childEnv set, the test binary and its child processes act as the program.
const childEnv = "RUNNEL_EXACTLY_ONCE_CHILD"

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		flag.CommandLine = flag.NewFlagSet(os.Args[0], flag.ExitOnError) // without the flags of the tests
		main()
	}
	goleak.VerifyTestMain(m)
}

// program returns the program as a process that has not been started.
func program(args ...string) (cmd *exec.Cmd, stdout, stderr *bytes.Buffer) {
	cmd = exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), childEnv+"=1")
	stdout, stderr = &bytes.Buffer{}, &bytes.Buffer{}
	cmd.Stdout, cmd.Stderr = stdout, stderr
	return cmd, stdout, stderr
}

// After a kill at any moment, the committed balances follow from the opening balances and the transfers that the group
// has committed, at every step. The next run continues from there (D1, D5).
func TestKilledRunsApplyEachTransferOnce(t *testing.T) {
	kills := size(4, 12)
	cmd, stdout, stderr := program("-dir", filepath.Join(t.TempDir(), "bank"), "-kills", fmt.Sprint(kills), "-seed",
		fmt.Sprint(newRand(t).Uint64()))
	err := cmd.Run()
	t.Logf("%v, standard error %q, standard output:\n%s", err, stderr, stdout)
	if err != nil {
		t.FailNow()
	}
	lines := strings.Split(strings.TrimSpace(stdout.String()), "\n")
	if len(lines) != kills+2 {
		t.Fatalf("%d lines, want one, one for each of %d kills, and the verdict", len(lines), kills)
	}
	for i, line := range lines[1 : kills+1] {
		if fields := strings.Fields(line); fields[0] != "kill" || fields[1] != fmt.Sprint(i+1) {
			t.Errorf("line %q where kill %d has to come", line, i+1)
		}
	}
	verdict := regexp.MustCompile(`^exactly once, over (\d+) kills: [\d,]+ transfers applied, [\d,]+ refused, 0 waiting; 20 accounts have 2,000.00 in all$`)
	if m := verdict.FindStringSubmatch(lines[kills+1]); m == nil || m[1] != fmt.Sprint(kills) {
		t.Errorf("the verdict is %q", lines[kills+1])
	}
}

// The second run logs that it recovers the directory, which is not a failure.
func TestKilledRunMayLog(t *testing.T) {
	longOnly(t, "runs for two seconds of real time")
	t.Setenv(childEnv, "1")
	c := config{dir: filepath.Join(t.TempDir(), "bank"), accounts: 20}
	for range 2 {
		if err := c.runChild(t.Context(), time.Second, 1); err != nil {
			t.Fatal(err)
		}
	}
}

// An interrupted run exits and leaves the bank consistent.
func TestInterrupt(t *testing.T) {
	longOnly(t, "runs for a second of real time")
	if runtime.GOOS == "windows" {
		t.Skip("a process cannot be interrupted by another there")
	}
	for _, args := range [][]string{{"-transfers", "100000000"}, {"-kills", "1000"}} {
		dir := filepath.Join(t.TempDir(), "bank")
		cmd, stdout, stderr := program(append(args, "-dir", dir)...)
		cmd.Stdout = nil
		pipe, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		// The first line shows that the program handles the signal. Before it, the signal would kill the process.
		lines := bufio.NewReader(pipe)
		first, _ := lines.ReadString('\n') // a failure shows in the exit code
		stdout.WriteString(first)
		var sent atomic.Bool
		timer := time.AfterFunc(time.Duration(300+newRand(t).IntN(300))*time.Millisecond, func() {
			sent.Store(true)
			cmd.Process.Signal(os.Interrupt)
		})
		lines.WriteTo(stdout)
		cmd.Wait()
		timer.Stop()
		if code := cmd.ProcessState.ExitCode(); !sent.Load() || code != interrupted ||
			!strings.Contains(stderr.String(), "continues from here") {
			t.Errorf("%q: exit code %d, standard output %q, standard error %q", args, code, stdout, stderr)
		}
		if r := serve(t, dir, 0); r.waiting != 0 {
			t.Errorf("%q, the next run: %v", args, r)
		}
	}
}

// A run with invalid arguments reports the error and does nothing.
func TestFlagErrors(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "bank")
	for _, args := range [][]string{{"-accounts", "1"}, {"-transfers", "-1"}, {"-kills", "-1"}, {"something"}, {"-nosuch"}} {
		cmd, stdout, stderr := program(append([]string{"-dir", dir}, args...)...)
		cmd.Run()
		if code := cmd.ProcessState.ExitCode(); code != 2 || stdout.Len() > 0 ||
			!strings.Contains(stderr.String(), "-accounts") {
			t.Errorf("%q: exit code %d, standard output %q, standard error %q", args, code, stdout, stderr)
		}
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%q: there is a directory", args)
		}
	}
}

// The temporary directory is removed unless there is a failure to look into. An inconsistent bank fails the audit, with
// or without kills.
func TestVerdictAndDirectory(t *testing.T) {
	longOnly(t, "runs the program at its full size")
	tmp := t.TempDir()
	for _, args := range [][]string{nil, {"-kills", "1"}} {
		cmd, stdout, stderr := program(args...)
		cmd.Env = append(cmd.Env, "TMPDIR="+tmp, "TMP="+tmp, "TEMP="+tmp)
		err := cmd.Run()
		left, _ := filepath.Glob(filepath.Join(tmp, "*"))
		if err != nil || !strings.Contains(stdout.String(), "\nexactly once") || len(left) > 0 {
			t.Errorf("%q: %v, standard output %q, standard error %q, left: %q", args, err, stdout, stderr, left)
		}
	}
	dir := filepath.Join(tmp, "bank")
	serve(t, dir, 100)
	forge(t, dir, balanceRecord(accountOf(0), openingBalance+1))
	for _, args := range [][]string{nil, {"-kills", "1"}} {
		cmd, stdout, stderr := program(append(args, "-dir", dir)...)
		cmd.Run()
		if code := cmd.ProcessState.ExitCode(); code != 1 || !strings.Contains(stdout.String(), "NOT exactly once") ||
			!strings.Contains(stderr.String(), string(accountOf(0))) {
			t.Errorf("%q: exit code %d, standard output %q, standard error %q", args, code, stdout, stderr)
		}
	}
}
