package main

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// Mistakes on the command line are named, and create nothing.
func TestUsage(t *testing.T) { newFixture(t, closed, fillOrders).transcript("usage") }

// Every command has examples, and their flags exist.
func TestExamplesParse(t *testing.T) {
	kit.Slow(t)
	newRoot := func() *cobra.Command { return newApp(t.Context(), nil, io.Discard, io.Discard).rootCommand() }
	for todo := newRoot().Commands(); len(todo) > 0; todo = append(todo[1:], todo[0].Commands()...) {
		examples := strings.Split(todo[0].Example, " runnel ")[1:]
		if len(examples) == 0 {
			t.Errorf("%s has no example", todo[0].CommandPath())
		}
		for _, example := range examples {
			example = example[:strings.IndexAny(example+"\n", "#|<>&\n")]
			c, args, err := newRoot().Find(strings.Fields(example))
			if err == nil {
				err = c.ParseFlags(args)
			}
			if err == nil {
				err = c.ValidateRequiredFlags()
			}
			if err != nil {
				t.Errorf("%s: %v", example, err)
			}
		}
	}
}

// Commands that read change no file, and do not keep the owner's program from starting.
func TestReadersLeaveNoTrace(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, fillQueue)
	files := func() (all string) {
		kit.Check(t, filepath.Walk(f.tmp, func(name string, info fs.FileInfo, err error) error {
			all += fmt.Sprintf("%s %v %d\n", name, info.ModTime(), info.Size())
			return err
		}))
		return all
	}
	before := files()
	for _, line := range []string{
		"topics", "topics describe", "groups", "groups explain", "groups reset --group billing --all-topics --to-latest",
		"queues", "queues jobs --group mail --state dead", "txns", "consume --topic orders --from-group billing",
	} {
		_, _, status := f.run(line+" $DIR", "")
		kit.Eq(t, line, status, 0)
	}
	kit.Eq(t, "files", files(), before)

	next, interrupt := f.background("consume $DIR --topic orders --last 1 --follow", nil)
	defer interrupt()
	next()
	e := kit.Must(stream.Open(f.dir, nil))(t)
	defer e.Close()
	kit.Check(t, openTxn(t, e, "new").Commit(t.Context()))
	kit.Eq(t, "the program's record", next(), "new")
}

type brokenWriter struct{ err error }

func (w brokenWriter) Write([]byte) (int, error) { return 0, w.err }

// A closed pipe ends a command silently, and a full disk with an error, even while it waits for records.
func TestOutputFails(t *testing.T) {
	f := newFixture(t, socket, fillOrders)
	const follow = "consume $DIR --topic orders --last 1 --follow"
	for err, want := range map[error]string{syscall.EPIPE: "141 ", syscall.ENOSPC: "2 error: no space left on device\n"} {
		var errs strings.Builder
		status := f.execute(follow, "", brokenWriter{err}, &errs)
		kit.Eq(t, "outcome", fmt.Sprint(status, " ", errs.String()), want)
	}
	if runtime.GOOS == "linux" {
		r, w, err := os.Pipe()
		kit.Check(t, err)
		defer w.Close()
		go func() { _, _ = r.Read(make([]byte, 100)); r.Close() }()
		kit.Eq(t, "status without another write", f.execute(follow, "", w, io.Discard), exitPipeClosed)
	}
}

// Progress appears late and seldom, and is erased before a result.
func TestProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var screen strings.Builder
		o := newOutput(&screen, &screen, nil)
		o.terminal, o.progress.width = true, 80
		o.Progress(ops.Progress{What: "too early"})
		time.Sleep(progressDelay)
		o.Progress(ops.Progress{What: "read", Done: 1 << 20, Total: 4 << 20, Bytes: true})
		o.Progress(ops.Progress{What: "too soon"})
		kit.Check(t, o.textf("done"))
		time.Sleep(2 * flushDelay)
		kit.Check(t, o.close())
		const line = "read: 1.0 MiB of 4.0 MiB (25%)"
		kit.Eq(t, "screen", screen.String(), "\r"+line+"\r"+strings.Repeat(" ", len(line))+"\rdone\n")
	})
}

// --raw does not send control sequences to a terminal.
func TestRawOnTerminal(t *testing.T) {
	f := newFixture(t, socket, fillOrders)
	kit.Check(t, openTxn(t, f.engine, "\x1b[2J").Commit(t.Context()))
	for terminal, want := range map[bool]string{false: "\x1b[2J", true: `$'\x1b[2J'`} {
		var out strings.Builder
		a := newApp(t.Context(), nil, &out, &out)
		a.out.terminal = terminal
		a.execute(f.args("consume $DIR --topic orders --last 1 --raw"))
		kit.Eq(t, "output", out.String(), want+"\n")
	}
}
