package main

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
	"slices"
	"time"
)

// Each trial has a process of its own, so that no system inherits the heap or the goroutines of another.

// trialVariable holds a child's trial as JSON.
const trialVariable = "RUNNEL_PEERS_TRIAL"

// An outcome is what a child prints.
type outcome struct {
	Sample      sample
	Error       string
	Unsupported bool
}

// runTrialIfChild does not return in a child. A child prints its outcome and waits to be killed. It exits if its parent
// is gone.
func runTrialIfChild() {
	spec := os.Getenv(trialVariable)
	if spec == "" {
		return
	}
	go func() {
		var t trial
		err := json.Unmarshal([]byte(spec), &t)
		if err == nil {
			i := slices.IndexFunc(systems, func(s system) bool { return s.name == t.System })
			err = t.run(context.Background(), systems[i])
		}
		if err == nil && (t.reads() || t.Kind == kindFill) { // the log is used again
			err = t.close()
		}
		out := outcome{Sample: t.sample}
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

// spawn runs the trial in a child.
func (t trial) spawn(ctx context.Context, program string) (sample, error) {
	spec, err := json.Marshal(t)
	if err != nil {
		return nil, err
	}
	// A system that hangs fails. Each byte of a large log has 200 ns.
	timeout := 3*time.Minute + 20*t.Time + 200*time.Duration(t.Records)*time.Duration(t.Size)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no result after %v", timeout))
	defer cancel()
	cmd := exec.CommandContext(ctx, program)
	cmd.Env = append(os.Environ(), trialVariable+"="+string(spec))
	out, err := readAndKill(cmd, func() {})
	switch {
	case err != nil:
		return nil, cmp.Or(context.Cause(ctx), err)
	case out.Unsupported:
		return nil, errors.ErrUnsupported
	case out.Error != "":
		return nil, errors.New(out.Error)
	}
	return out.Sample, nil
}

// readAndKill starts a child, reads its outcome, calls inspect, and ends the child with kill -9.
func readAndKill(cmd *exec.Cmd, inspect func()) (out outcome, err error) {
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
	if err = json.NewDecoder(stdout).Decode(&out); err == nil {
		inspect()
	}
	_ = cmd.Process.Kill() // it may have ended already
	if status := cmd.Wait(); err != nil {
		return out, fmt.Errorf("the process gave no result (%v): %.2000s", status, &stderr)
	}
	return out, nil
}
