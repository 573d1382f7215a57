package runnelstate

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
)

// childVariable holds the task of a child as JSON.
const childVariable = "RUNNEL_STATE_TASK"

// A child is a process that does a task. It prints its figures twice: when it has reached its goal, and when it has verified all keys.
type child struct {
	cmd     *exec.Cmd
	stdin   io.Closer
	figures *json.Decoder
	stderr  strings.Builder
}

// RunIfChild does not return in a process that Measure has started.
func RunIfChild() {
	encoded := os.Getenv(childVariable)
	if encoded == "" {
		return
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // it ends with the parent
		os.Exit(harness.ExitFailed)
	}()
	var t task
	err := json.Unmarshal([]byte(encoded), &t)
	if err == nil {
		_, err = withEngine(t.Dir, func(engine *stream.Engine) (harness.Sample, error) {
			return nil, t.do(context.Background(), engine, json.NewEncoder(os.Stdout))
		})
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(harness.ExitFailed)
	}
	os.Exit(harness.ExitOK)
}

func startChild(ctx context.Context, t task) (*child, error) {
	return startProcess(ctx, childVariable, t)
}

// startProcess starts this program again, with its work as JSON in an environment variable.
func startProcess(ctx context.Context, variable string, work any) (*child, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	encoded, err := json.Marshal(work)
	if err != nil {
		return nil, err
	}
	c := &child{cmd: exec.CommandContext(ctx, self)}
	c.cmd.Env = append(os.Environ(), variable+"="+string(encoded))
	c.cmd.Stderr = &c.stderr
	if c.stdin, err = c.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	stdout, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	c.figures = json.NewDecoder(stdout)
	return c, c.cmd.Start()
}

// next waits for the child's next figures.
func (c *child) next() (figures harness.Sample, _ error) {
	if err := c.figures.Decode(&figures); err != nil {
		c.kill()
		return nil, fmt.Errorf("the process gave no result (%v): %.2000s", err, &c.stderr)
	}
	return figures, nil
}

// kill is kill -9. The process may have ended already.
func (c *child) kill() {
	_ = c.cmd.Process.Kill()
	_ = c.cmd.Wait()
}
