package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// Exit statuses. The last two are what a shell reports for SIGINT and SIGPIPE.
const (
	exitDamage      = 1 // the error matches stream.ErrCorrupt
	exitFinding     = 1 // the error matches errFinding
	exitError       = 2
	exitInterrupted = 130
	exitPipeClosed  = 141
)

// damageError is a message that ends the command with exitDamage.
type damageError string

func (e damageError) Error() string { return string(e) }
func (e damageError) Unwrap() error { return stream.ErrCorrupt }

// errFinding ends a command whose result has told of a finding.
var errFinding = errors.New("see the result")

// app is one run of the command.
type app struct {
	ctx        context.Context // ends at Ctrl-C
	stdin      io.Reader
	out        *output
	clock      func() time.Time // nil: time.Now
	noSocket   bool
	quickClose bool         // see stream.Options.QuickClose
	args       []string     // the command line, without the command's own name
	servers    clusterFlags // of the commands that accept them in place of a directory
}

func newApp(ctx context.Context, stdin io.Reader, stdout, stderr io.Writer) *app {
	ctx, cancel := context.WithCancel(ctx)
	return &app{ctx: ctx, stdin: stdin, out: newOutput(stdout, stderr, cancel)}
}

// execute runs a command line and returns the exit status.
func (a *app) execute(args []string) int {
	a.args = args
	root := a.rootCommand()
	root.SetArgs(actionFirst(root, repeatPropertyFlags(args)))
	err := root.ExecuteContext(a.ctx)
	if err != nil && !a.out.json && slices.Contains(ownArgs(args), "--json") { // parsing stopped before it
		a.out.json = true
	}
	writeErr := a.out.close()
	if isClosedPipe(writeErr) {
		return exitPipeClosed
	}
	switch err = cmp.Or(writeErr, err); {
	case err == nil:
		return 0
	case errors.Is(err, errFinding):
		return exitFinding
	case a.ctx.Err() != nil && errors.Is(err, context.Canceled):
		a.out.message("error", "interrupted")
		return exitInterrupted
	}
	text := hideURLSecrets(flagsForFields.Replace(err.Error()))
	if len(args) > 0 && commandHints[args[0]] != "" {
		text = fmt.Sprintf("unknown command %q; %s", args[0], commandHints[args[0]])
	}
	a.out.message("error", notation.Abridge(text))
	if errors.Is(err, stream.ErrCorrupt) {
		return exitDamage
	}
	return exitError
}

// ownArgs returns the arguments before "--".
func ownArgs(args []string) []string {
	if end := slices.Index(args, "--"); end >= 0 {
		return args[:end]
	}
	return args
}

func isClosedPipe(err error) bool {
	const brokenPipe, noData = syscall.Errno(109), syscall.Errno(232)
	return errors.Is(err, syscall.EPIPE) ||
		(runtime.GOOS == "windows" && (errors.Is(err, brokenPipe) || errors.Is(err, noData)))
}

func (a *app) now() time.Time {
	if a.clock != nil {
		return a.clock()
	}
	return time.Now()
}

// logger returns a logger that prints its lines as notes.
func (a *app) logger() *slog.Logger { return slog.New(slog.NewTextHandler(noteWriter{a.out}, nil)) }

// warnings returns the logger of a client or an engine that runs in the background of one command.
func (a *app) warnings() *slog.Logger { return client.RateLimitedLogger(ops.WarningsTo(a.out)) }

func (a *app) targetOptions() ops.Options {
	o := ops.Options{Observer: a.out, NoSocket: a.noSocket, Engine: stream.Options{WallClock: a.clock, QuickClose: a.quickClose}}
	o.Engine.Logger = slog.New(slog.DiscardHandler) // the operations report what they find, in their own words
	o.Engine.Events.BatchesCut = func(tp stream.TopicPartition, end, _, records int64, quarantine string) {
		a.out.Notef("%s: recovery ended the log at offset %d, and moved %d later records to %q", tp, end, records, quarantine)
	}
	return o
}

// withTarget opens dir, or connects to its running program or to --servers, for the duration of fn.
func (a *app) withTarget(dir string, access ops.Access, fn func(*ops.Target) error) error {
	if a.usesServers() {
		return a.withServers(fn)
	}
	t, err := ops.Open(a.ctx, dir, access, a.targetOptions())
	if err != nil {
		return err
	}
	return errors.Join(fn(t), t.Close())
}

// run runs one operation on dir and calls each for its results.
func run[Request, Result any](a *app, dir string, op ops.Op[Request, Result], req Request, each func(Result) error) error {
	return a.withTarget(dir, op.Access, func(t *ops.Target) error { return op.Run(a.ctx, t, req, each) })
}

// list is like run, but prints a note if there are no results. what names the results, in the plural.
func list[Request, Result any](
	a *app, dir string, op ops.Op[Request, Result], req Request, what string, each func(Result) error,
) error {
	none := true
	err := run(a, dir, op, req, func(r Result) error {
		none = false
		return each(r)
	})
	if none && err == nil && !a.out.json {
		a.out.Notef("no %s", what)
	}
	return err
}
