package interop

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// python names Debian's interpreter, since another one on PATH does not see Debian's packages.
func python(file string) []string { return []string{"/usr/bin/python3", "-B", file} }

func java(file string) []string {
	return []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx512m",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", file}
}

// program is a client in another language. It finds the broker in its environment, reads lines of "scenario topic",
// and answers each with the line "ok". At a failure it exits, and the next scenario starts it again.
type program struct {
	command []string
	cmd     *exec.Cmd // nil while it does not run
	cancel  func()
	stdin   io.Writer
	stdout  *bufio.Reader
	stderr  bytes.Buffer
}

// command prepares a program in testdata, with the broker and the clients in its environment.
func (r *run) command(ctx context.Context, args []string) *exec.Cmd {
	dir := kit.Must(filepath.Abs(*clientsDir))(r)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	// The signal lets a program print where it hangs and end its children.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second
	cmd.Dir = "testdata"
	// The test cache notices changes only to files that this process has looked at.
	kit.Must(os.ReadDir(cmd.Dir))(r)
	cmd.Env = append(cmd.Environ(), "BROKER="+r.addr, "SECURE_BROKER="+r.secureAddr, "CA_FILE="+r.caFile,
		"NODE_PATH="+filepath.Join(dir, "node_modules"), "CLASSPATH="+filepath.Join(dir, "kafka-jars", "*"))
	return cmd
}

func (p *program) start(r *run) {
	var ctx context.Context
	ctx, p.cancel = context.WithCancel(context.Background())
	cmd := r.command(ctx, p.command)
	p.stderr.Reset()
	cmd.Stderr = &p.stderr
	p.stdin = kit.Must(cmd.StdinPipe())(r)
	p.stdout = bufio.NewReader(kit.Must(cmd.StdoutPipe())(r))
	kit.Check(r, cmd.Start())
	p.cmd = cmd
}

func (p *program) play(r *run, scenario string) {
	if p.cmd == nil {
		p.start(r)
	}
	defer context.AfterFunc(r.ctx, p.cancel)()
	fmt.Fprintln(p.stdin, scenario, r.topic)
	if answer, _ := p.stdout.ReadString('\n'); answer != "ok\n" {
		p.stop()
		tail := p.stderr.Bytes()[max(0, p.stderr.Len()-8000):]
		r.Fatalf("the program answered %q (timed out: %t). Its last output:\n%s", answer, r.ctx.Err() != nil, tail)
	}
}

func (p *program) stop() {
	if p.cmd != nil {
		p.cancel()
		_ = p.cmd.Wait() // the answers count, not the exit status
		p.cmd = nil
	}
}
