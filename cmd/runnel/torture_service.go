package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/internal/torture"
	"github.com/runnelmq/runnel/stream"
)

// The environment of a service and of its check.
const (
	brokerVariable  = "KAFKA_BOOTSTRAP_SERVERS"
	scratchVariable = "RUNNEL_TORTURE_DIR"
	slotVariable    = "RUNNEL_TORTURE_SLOT"
)

// serviceProgram is the service that torture tests.
type serviceProgram struct {
	out           *output
	command       []string
	check, before string // for the shell; "": none
	dependencies  map[string]string
	isVerbose     bool

	escapeNote sync.Once
}

// serviceRun is a serviceProgram in one run. It implements torture.Service.
type serviceRun struct {
	*serviceProgram
	dir string
	log tail
}

func (p *serviceProgram) newRun() (torture.Service, error) {
	dir, err := os.MkdirTemp("", "runnel-torture-")
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		return nil, fmt.Errorf("make a scratch directory: %w", err)
	}
	return &serviceRun{serviceProgram: p, dir: dir}, nil
}

// untouchedCheckTime limits the check of passesUntouched.
const untouchedCheckTime = 10 * time.Second

// passesUntouched reports whether the check passes although no service has run.
func (p *serviceProgram) passesUntouched(ctx context.Context) bool {
	run, err := p.newRun()
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, untouchedCheckTime)
	defer cancel()
	return errors.Join(run.Before(ctx), run.Check(ctx, nil), run.Close()) == nil
}

func (r *serviceRun) Run(ctx context.Context, in *torture.Instance) error {
	placeholders := strings.NewReplacer(append(dependencyPlaceholders(in.Dependencies), "{broker}", in.Addr, "{dir}", r.dir)...)
	cmd := exec.Command(r.command[0])
	for _, arg := range r.command[1:] {
		cmd.Args = append(cmd.Args, placeholders.Replace(arg))
	}
	slot := "1"
	if in.IsSecond {
		slot = "2"
	}
	cmd.Env = append(os.Environ(), brokerVariable+"="+in.Addr, scratchVariable+"="+r.dir, slotVariable+"="+slot)
	cmd.Env = append(cmd.Env, dependencyEnvironment(in.Dependencies)...)
	log := io.Writer(&r.log)
	if r.isVerbose {
		log = io.MultiWriter(log, noteWriter{r.out})
	}
	return r.runTree(ctx, in.Stopping, cmd, log)
}

func (r *serviceRun) Check(ctx context.Context, output []stream.Record) error {
	var records strings.Builder
	for _, record := range output {
		line, err := jsonLine(toJSON(record.Topic, new(ops.RecordOf(&record))))
		if err != nil {
			return err
		}
		records.WriteString(line)
	}
	return r.runLine(ctx, r.check, records.String())
}

func (r *serviceRun) Before(ctx context.Context) error {
	if r.before == "" {
		return nil
	}
	return r.runLine(ctx, r.before, "")
}

// runLine runs a line for the shell, which reaches the dependencies without a proxy. Its error has what the line has printed.
func (r *serviceRun) runLine(ctx context.Context, line, stdin string) error {
	cmd := shellCommand(strings.NewReplacer(dependencyPlaceholders(r.dependencies)...).Replace(line), r.dir)
	cmd.Env = append(os.Environ(), scratchVariable+"="+r.dir)
	cmd.Env = append(cmd.Env, dependencyEnvironment(r.dependencies)...)
	cmd.Stdin = strings.NewReader(stdin)
	var log tail
	err := r.runTree(ctx, ctx, cmd, &log)
	if text := log.String(); err != nil && text != "" {
		return fmt.Errorf("%s (%w)", text, err)
	}
	return err
}

func (r *serviceRun) Log() string { return r.log.String() }

func (r *serviceRun) Close() error {
	if os.RemoveAll(r.dir) == nil {
		return nil
	}
	// The service may have left directories that it cannot write to.
	_ = filepath.WalkDir(r.dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			_ = os.Chmod(path, 0o700) // RemoveAll reports what remains
		}
		return nil
	})
	return os.RemoveAll(r.dir)
}

// deathTime is how long killed processes get to close their output.
const deathTime = 5 * time.Second

// runTree runs a command until it exits or ctx ends, and then kills all processes that it has started. Their output goes to log.
// If stopping ends before ctx, they are told to stop, and may all take their time until ctx ends.
func (p *serviceProgram) runTree(ctx, stopping context.Context, cmd *exec.Cmd, log io.Writer) error {
	// With a pipe of its own, Wait would also wait for the children that have inherited it.
	reader, writer, err := os.Pipe()
	if err != nil {
		return err
	}
	defer reader.Close()
	cmd.Stdout, cmd.Stderr = writer, writer
	cmd.WaitDelay = time.Second // for a child that holds the standard input

	// On Linux the process is killed when the thread that has started it ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	kill, err := startTree(cmd)
	_ = writer.Close() // the processes have their own copies
	if err != nil {
		return err
	}
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		_, _ = io.Copy(log, reader) // it ends when all processes have
	}()

	kill = sync.OnceFunc(kill)
	stop := context.AfterFunc(ctx, kill)
	cancelSignal := context.AfterFunc(stopping, func() {
		if ctx.Err() == nil { // a crash must not begin a graceful shutdown
			signalTree(cmd)
		}
	})
	err = cmd.Wait()
	if !cancelSignal() { // a wrapper such as a shell dies at the signal, while the service behind it shuts down
		_ = chans.Await(ctx, closed)
	}
	stop()
	kill()
	select {
	case <-closed:
	case <-time.After(deathTime):
		p.escapeNote.Do(func() {
			p.out.Notef("a process has detached itself from %s, and so cannot be ended; run it in the foreground", cmd.Args[0])
		})
	}
	if errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	return err
}

// A tail keeps at most so much.
const (
	tailBytes = 4 << 10
	tailLines = 20
)

// tail keeps the end of what is written to it. It is safe for concurrent use.
type tail struct {
	mu   sync.Mutex
	text []byte
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, p...)
	t.text = t.text[max(len(t.text)-tailBytes, 0):]
	return len(p), nil
}

// String returns the last lines.
func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := bytes.ReplaceAll(bytes.TrimSpace(t.text), []byte("\r\n"), []byte("\n"))
	lines := strings.Split(string(text), "\n")
	return strings.Join(lines[max(len(lines)-tailLines, 0):], "\n")
}
