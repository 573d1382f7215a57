//go:build linux

package upgrade

import (
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const (
	releasedCommit = "ea7eb2d8"
	hangTime       = 2 * time.Minute
)

func run(t *testing.T, dir string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", args, err, out)
	}
}

// build returns the paths of the two services. It needs a clone that has releasedCommit. With -trimpath, a later run finds the
// release in Go's cache.
func build(t *testing.T) (released, checkout string) {
	source := t.TempDir()
	run(t, "../..", "git", "archive", "--output", filepath.Join(source, "release.tar"), releasedCommit)
	run(t, source, "tar", "xf", "release.tar")
	kit.Check(t, os.CopyFS(filepath.Join(source, "service"), os.DirFS("testdata/service")))

	released, checkout = filepath.Join(t.TempDir(), "released"), filepath.Join(t.TempDir(), "checkout")
	run(t, source, "go", "build", "-trimpath", "-buildvcs=false", "-o", released, "./service")
	run(t, ".", "go", "build", "-buildvcs=false", "-o", checkout, "./testdata/service")
	return released, checkout
}

// process is a running service.
type process struct {
	t      *testing.T
	name   string
	cmd    *exec.Cmd
	client *rpc.Client
	log    kit.Log
}

func start(t *testing.T, program, role string, files ...*os.File) *process {
	p := &process{t: t, name: filepath.Base(program) + " " + role, cmd: exec.Command(program)}
	p.cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
	p.cmd.ExtraFiles = files
	p.cmd.Stderr = &p.log
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	p.client = rpc.NewClient(struct {
		io.Reader
		io.WriteCloser
	}{kit.Must(p.cmd.StdoutPipe())(t), kit.Must(p.cmd.StdinPipe())(t)})
	kit.Check(t, p.cmd.Start())
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill() // both fail for a process that has been stopped
		_ = p.cmd.Wait()
		if t.Failed() || *showsLogs {
			t.Logf("the log of the %s:\n%s", p.name, p.log.String())
		}
	})
	return p
}

// stop returns an error unless the process has closed cleanly.
func (p *process) stop() error {
	_ = p.client.Close() // Wait reports what has become of the process
	defer time.AfterFunc(hangTime, func() { _ = p.cmd.Process.Signal(syscall.SIGQUIT) }).Stop()
	return p.cmd.Wait()
}

// begin starts a verb of the service, and returns a function that waits for its error.
func (p *process) begin(verb, arg string) (wait func() error) {
	call := p.client.Go("Service.Do", [2]string{verb, arg}, new(struct{}), nil)
	return func() error { return kit.Receive(p.t, hangTime, verb+" in the "+p.name, call.Done).Error }
}

// do runs a verb that has to succeed.
func (p *process) do(verb, arg string) {
	p.t.Helper()
	if err := p.begin(verb, arg)(); err != nil {
		p.t.Fatalf("%s %s in the %s: %v", verb, arg, p.name, err)
	}
}

func (p *process) awaitLog(text string) {
	p.t.Helper()
	kit.Await(p.t, hangTime, "the "+p.name+" logs "+text, func() bool { return p.log.Count(text) > 0 })
}

func (p *process) wantLogged(text string, times int) {
	p.t.Helper()
	kit.Eq(p.t, "how often the "+p.name+" has logged "+text, p.log.Count(text), times)
}
