package runnelstate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// instanceVariable holds an instance as JSON.
const instanceVariable = "RUNNEL_SHARDS_INSTANCE"

// An instance is a process of a fleet. It prints one sample, and stops in order when its standard input ends.
type instance struct {
	fleet
	Number   int
	IdleTime time.Duration // for which the writes are counted, in a row of memory
}

// RunInstanceIfChild does not return in a process that MeasureShards has started.
func RunInstanceIfChild() {
	encoded := os.Getenv(instanceVariable)
	if encoded == "" {
		return
	}
	if err := runInstance(encoded); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(harness.ExitFailed)
	}
	os.Exit(harness.ExitOK)
}

func runInstance(encoded string) error {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	var in instance
	if err := json.Unmarshal([]byte(encoded), &in); err != nil {
		return err
	}
	client, err := in.connect(ctx)
	if err != nil {
		return err
	}
	work := in.serve
	if in.Row.Headline == harness.PeakMemory {
		work = in.workAndRest
	}
	err = work(ctx, client, json.NewEncoder(os.Stdout))
	return errors.Join(err, client.Close())
}

// start returns when the process has printed its sample. It outlives ctx, since a group that has a killed member cannot be deleted.
func (in instance) start(ctx context.Context) (*child, harness.Sample, error) {
	c, err := startProcess(context.WithoutCancel(ctx), instanceVariable, in)
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, c.askToStop)()
	sample, err := c.next()
	return c, sample, err
}

// askToStop kills an instance that does not stop in time.
func (c *child) askToStop() {
	_ = c.stdin.Close() // it may be closed already
	time.AfterFunc(time.Minute, func() { _ = c.cmd.Process.Kill() })
}

// stop ends an instance as a deploy does, and waits for that.
func (c *child) stop() error {
	c.askToStop()
	if err := c.cmd.Wait(); err != nil {
		return fmt.Errorf("%w: %.2000s", err, &c.stderr)
	}
	return nil
}
