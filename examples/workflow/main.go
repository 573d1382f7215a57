// Workflow takes an order through kill -9.
//
//	go run ./examples/workflow
//
// It starts a second process, which charges the order and begins to ship it, and kills that process. It then opens the same directory
// and finishes the order: the charge is not repeated, and the shipping is, with the same token. At the end it prints the timeline.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// victimEnv has the directory, in the process that is to be killed.
const victimEnv = "RUNNEL_WORKFLOW_VICTIM"

var Checkout = job.Kind[string]{Name: "checkout"}

// checkout is the workflow. call stands for the services that it calls.
func checkout(call func(what, token string) string) func(context.Context, *job.Job[string]) error {
	return func(ctx context.Context, j *job.Job[string]) error {
		if _, err := job.Try(ctx, "charge", job.Retry{}, func(ctx context.Context) (string, error) {
			return call("charge", job.Token(ctx, "charge")), nil
		}); err != nil {
			return err
		}
		if err := job.Sleep(ctx, "grace", 300*time.Millisecond); err != nil {
			return err
		}
		parcel, err := job.Try(ctx, "ship", job.Retry{}, func(ctx context.Context) (string, error) {
			return call("ship", job.Token(ctx, "ship")), nil
		})
		if err != nil {
			return err
		}
		return j.Finish(ctx, parcel)
	}
}

func main() {
	var err error
	if dir := os.Getenv(victimEnv); dir != "" {
		err = work(context.Background(), dir, os.Stdout, true)
	} else {
		err = demo(context.Background(), os.Stdout)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func demo(ctx context.Context, out io.Writer) error {
	dir, err := os.MkdirTemp("", "runnel-workflow")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := killWhileShipping(ctx, dir, out); err != nil {
		return err
	}
	return work(ctx, dir, out, false)
}

// killWhileShipping runs this program in another process, until that says that it ships.
func killWhileShipping(ctx context.Context, dir string, out io.Writer) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	victim := exec.CommandContext(ctx, self)
	victim.Env, victim.Stderr = append(os.Environ(), victimEnv+"="+dir), os.Stderr
	said, err := victim.StdoutPipe()
	if err != nil {
		return err
	}
	if err := victim.Start(); err != nil {
		return err
	}
	defer victim.Wait() // its directory is free only after that
	for lines := bufio.NewScanner(said); lines.Scan(); {
		fmt.Fprintln(out, lines.Text())
		if strings.Contains(lines.Text(), ": ship") {
			fmt.Fprintln(out, "kill -9", victim.Process.Pid)
			return victim.Process.Kill()
		}
	}
	return errors.New("the first process has ended by itself")
}

// work enqueues the order unless it is there, and runs it to its end. In the victim, shipping takes a minute.
func work(ctx context.Context, dir string, out io.Writer, isVictim bool) (err error) {
	eng, err := stream.Open(dir, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	q, err := job.Open(ctx, eng, job.Config{Name: "orders"})
	if err != nil {
		return err
	}
	Checkout.Handle(q, checkout(func(what, token string) string {
		fmt.Fprintf(out, "process %d: %s, with the token %.8s\n", os.Getpid(), what, token)
		if isVictim && what == "ship" {
			time.Sleep(time.Minute)
		}
		return what + "-1"
	}))
	ticket, err := Checkout.Enqueue(ctx, q, "tea", stream.JobID("order-7"))
	if err != nil {
		return err
	}
	go q.Run(ctx) // until the engine is closed
	if err := ticket.Wait(ctx); err != nil {
		return err
	}

	order, err := q.Jobs().Get(ctx, "order-7")
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "\nthe timeline of", order.ID)
	for e, err := range q.Jobs().Timeline(ctx, order) {
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "%s  %-7s  %-6s  %s\n", e.Time.Format("15:04:05.000"), e.Kind, e.Name, e.Outcome)
	}
	return nil
}
