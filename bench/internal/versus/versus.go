// Package versus measures the rows of the catalog: Runnel beside other systems, and how its cost grows. The program
// bench runs it with Runnel and the machine alone. The program bench/peers adds the other systems, which a module of
// their own keeps away from Runnel's users.
//
// A System is an adapter to the interfaces of package store. A trial is one row by one system, in a new process and for
// a fixed time; only a Session keeps its process. The systems take turns, and every figure is the median of the rounds.
//
// Every record is read back and compared. A system that fails has no figures in that row, and the exit status is 1.
package versus

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// A program is what differs between the two commands that use this package.
type program struct {
	name, command string
	rounds        int  // the default
	alone         bool // it has no peers, and -json prints a line for each row
}

var (
	benchProgram = program{name: "bench", command: "go run ./bench", rounds: 5, alone: true}
	peersProgram = program{name: "peers", command: "go run -C bench/peers .", rounds: 3}
)

// RunAlone is the program bench. It is like Run without peers, but -json prints a line for each row.
func RunAlone(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return benchProgram.run(ctx, nil, args, stdout, stderr)
}

// Run is the program bench/peers. It measures Runnel, the machine and the given peers, and returns the exit status.
// The program's main function calls RunTrialIfChild first.
func Run(ctx context.Context, peers []System, args []string, stdout, stderr io.Writer) int {
	return peersProgram.run(ctx, peers, args, stdout, stderr)
}

func (p program) run(ctx context.Context, peers []System, args []string, stdout, stderr io.Writer) int {
	known := withOwnSystems(peers)
	o, err := parse(p, known, args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return harness.ExitOK
	case err != nil:
		return harness.ExitUsage
	}
	rep := &report{Command: p.command, Args: args, Time: o.time, Sustain: o.sustain}
	if o.from != "" {
		err = rep.load(o.from)
	} else {
		err = measureAll(ctx, o, rep, stderr)
	}
	if len(rep.Results) > 0 {
		rep.known = known
		err = errors.Join(err, rep.failures(), rep.write(o, stdout))
	}
	if err != nil {
		fmt.Fprintln(stderr, p.name+":", err)
		return harness.ExitFailed
	}
	return harness.ExitOK
}
