package versus

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
)

// Each trial has a process of its own, so that no system inherits the heap or the goroutines of another.

// trialVariable holds a child's trial as JSON.
const trialVariable = "RUNNEL_PEERS_TRIAL"

// An outcome is what a child prints.
type outcome struct {
	Sample       harness.Sample
	Acknowledged []int // by a trial of kindVictim
	Error        string
	Unsupported  bool
}

// RunTrialIfChild does not return in a process that Run has started. Such a child prints its outcome and waits to be
// killed. It exits if its parent is gone.
func RunTrialIfChild(peers []System) {
	for _, s := range withOwnSystems(peers) {
		if s.RunIfChild != nil {
			s.RunIfChild()
		}
	}
	spec := os.Getenv(trialVariable)
	if spec == "" {
		return
	}
	// A service's context can end, and some systems pay for that. This one ends only with the process.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		var t trial
		err := json.Unmarshal([]byte(spec), &t)
		if err == nil {
			defer runtime.KeepAlive(t.liveHeap())
			err = fmt.Errorf("there is no system %q", t.System)
			for _, s := range withOwnSystems(peers) {
				if s.Name == t.System {
					err = t.run(ctx, s)
				}
			}
		}
		if err == nil && (t.Reads() || t.Kind == kindFill) { // the log is used again
			err = t.close()
		}
		out := outcome{Sample: t.sample, Acknowledged: t.Acknowledged}
		if err != nil {
			out = outcome{Error: err.Error(), Unsupported: errors.Is(err, errors.ErrUnsupported)}
		}
		if err := json.NewEncoder(os.Stdout).Encode(out); err != nil {
			panic(err)
		}
	}()
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(1)
}

// spawn runs the trial in a child, and takes over what the child had acknowledged.
func (t *trial) spawn(ctx context.Context, program string) (_ harness.Sample, err error) {
	spec, err := json.Marshal(t)
	if err != nil {
		return nil, err
	}
	// A system that hangs fails. Each byte of a large log has 200 ns.
	timeout := 3*time.Minute + 20*t.Time + 200*time.Duration(t.Records)*time.Duration(t.Size)
	if t.Kind == catalog.Events {
		timeout += time.Duration(t.Records) * time.Millisecond
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no result after %v", timeout))
	defer cancel()
	cmd := exec.CommandContext(ctx, program)
	cmd.Env = append(os.Environ(), trialVariable+"="+string(spec))
	enter := func(int) error { return nil }
	if t.Cores > 0 {
		quota, quotaErr := machine.NewQuota(t.Cores)
		if quotaErr != nil {
			return nil, quotaErr
		}
		defer func() { err = errors.Join(err, quota.Remove()) }()
		enter = quota.Add
	}
	out, err := readAndKill(cmd, enter, func() {})
	switch {
	case err != nil:
		return nil, cmp.Or(context.Cause(ctx), err)
	case out.Unsupported:
		return nil, errors.ErrUnsupported
	case out.Error != "":
		return nil, errors.New(out.Error)
	}
	t.Acknowledged = out.Acknowledged
	return out.Sample, nil
}

// readAndKill starts a child, calls started, reads its outcome, calls inspect, and ends the child with kill -9.
func readAndKill(cmd *exec.Cmd, started func(pid int) error, inspect func()) (out outcome, err error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if _, err := cmd.StdinPipe(); err != nil {
		return out, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return out, err
	}
	if err := cmd.Start(); err != nil {
		return out, err
	}
	if err = started(cmd.Process.Pid); err == nil {
		err = json.NewDecoder(stdout).Decode(&out)
	}
	if err == nil {
		inspect()
	}
	_ = cmd.Process.Kill() // it may have ended already
	status := cmd.Wait()
	if err != nil {
		return out, fmt.Errorf("the process gave no result (%v; %v): %.2000s", err, status, &stderr)
	}
	return out, nil
}
