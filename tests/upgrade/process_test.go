//go:build linux

package upgrade

import (
	"bufio"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// version is one of the two builds. Its text is the service's build tag.
type version string

const (
	released version = "released"
	checkout version = "checkout"

	releasedCommit = "9c9eeab6"
	root           = "../.."
	ownDir         = "tests/upgrade"
)

var versions = []version{released, checkout}

func (v version) other() version {
	if v == released {
		return checkout
	}
	return released
}

// programs is a directory that has the service and the command runnel of each version.
type programs string

func (p programs) path(v version, name string) string {
	return filepath.Join(string(p), string(v), name)
}

func run(t *testing.T, dir string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", args, err, out)
	}
	return string(out)
}

// build needs a clone that has releasedCommit. With -trimpath, a later run finds the release in Go's cache.
func build(t *testing.T) programs {
	release := t.TempDir()
	run(t, root, "git", "archive", "--output", filepath.Join(release, "release.tar"), releasedCommit)
	run(t, release, "tar", "xf", "release.tar")
	kit.Check(t, os.CopyFS(filepath.Join(release, ownDir), os.DirFS(".")))

	p := programs(t.TempDir())
	for v, source := range map[version]string{released: release, checkout: root} {
		// In the checkout, the service is in another module than the command.
		for _, program := range []string{ownDir + "/testdata/service", "cmd/runnel"} {
			run(t, filepath.Join(source, program), "go", "build", "-trimpath", "-buildvcs=false", "-tags", string(v), "-o", p.path(v, "")+"/")
		}
	}
	return p
}

// process is a running service.
type process struct {
	site    *site
	name    string
	cmd     *exec.Cmd
	client  *rpc.Client
	logRead chan struct{}

	isKeeper atomic.Bool // on Kafka
}

func (s *site) start(v version, role Role, dir string, files ...*os.File) *process {
	s.Helper()
	p := &process{site: s, name: string(v) + " " + string(role), logRead: make(chan struct{})}
	p.cmd = exec.Command(s.programs.path(v, "service"))
	p.cmd.ExtraFiles = files
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	p.client = rpc.NewClient(struct {
		io.Reader
		io.WriteCloser
	}{kit.Must(p.cmd.StdoutPipe())(s), kit.Must(p.cmd.StdinPipe())(s)})
	log := kit.Must(p.cmd.StderrPipe())(s)
	kit.Check(s, p.cmd.Start())
	go p.readLog(log)
	s.Cleanup(func() {
		_ = p.cmd.Process.Kill() // it fails for a process that has ended
		_ = p.wait()
	})

	call[none](p, "Start", Config{Role: role, Dir: dir, Addresses: s.addresses, Queue: s.queue, Effects: s.effectsFile})
	return p
}

func (p *process) readLog(from io.Reader) {
	defer close(p.logRead)
	for lines := bufio.NewScanner(from); lines.Scan(); {
		p.site.log.Printf("%s: %s", p.name, lines.Text())
		switch {
		case strings.Contains(lines.Text(), "this instance runs the queue"):
			p.isKeeper.Store(true)
		case strings.Contains(lines.Text(), "this instance has stopped running the queue"):
			p.isKeeper.Store(false)
		}
	}
}

func (p *process) wait() error {
	<-p.logRead
	return p.cmd.Wait()
}

func (p *process) stop() {
	p.site.Helper()
	p.site.log.Printf("stopping the %s", p.name)
	kit.Check(p.site, p.client.Close())
	defer time.AfterFunc(hangTime, func() { _ = p.cmd.Process.Signal(syscall.SIGQUIT) }).Stop()
	if err := p.wait(); err != nil {
		p.site.Fatalf("the %s has not stopped cleanly: %v", p.name, err)
	}
}

type none = struct{}

// tryCall calls a method of the service.
func tryCall[R any](p *process, method string, argument any) (reply R, _ error) {
	p.site.Helper()
	select {
	case ended := <-p.client.Go("Service."+method, argument, &reply, nil).Done:
		return reply, ended.Error
	case <-time.After(hangTime):
		p.site.Fatalf("the %s has not answered %s(%s) within %v", p.name, method, argument, hangTime)
		return reply, nil
	}
}

// call is tryCall for a method that has to succeed.
func call[R any](p *process, method string, argument any) R {
	p.site.Helper()
	reply, err := tryCall[R](p, method, argument)
	if err != nil {
		p.site.Fatalf("%s(%s) in the %s: %v", method, argument, p.name, err)
	}
	return reply
}

// ticket is one as JSON, which is how a program hands it to another.
type ticket = []byte

func (p *process) enqueue(o Order) ticket {
	p.site.Helper()
	return call[ticket](p, "Enqueue", o)
}

func (p *process) signal(id, name string) {
	p.site.Helper()
	call[none](p, "Signal", Signal{ID: id, Name: name, Value: "signalled"})
}

// retry expects that RunNow finds one job.
func (p *process) retry(id string) {
	p.site.Helper()
	kit.Eq(p.site, "jobs of RunNow for "+id, call[int](p, "RunNow", id), 1)
}

// repair removes the cause of a job's failures, and retries it.
func (p *process) repair(id string) {
	p.site.Helper()
	p.signal(id, "repaired")
	p.retry(id)
}

func (p *process) wantResult(t ticket, want string) {
	p.site.Helper()
	kit.Eq(p.site, "result of "+string(t)+" in the "+p.name, call[string](p, "Result", t), want)
}

// wantFailure waits for the end of a ticket's job, whose error has to contain the text.
func (p *process) wantFailure(t ticket, text string) {
	p.site.Helper()
	if result, err := tryCall[string](p, "Result", t); err == nil || !strings.Contains(err.Error(), text) {
		p.site.Fatalf("%s gives %q and %v in the %s, want an error with %q", t, result, err, p.name, text)
	}
}

// list returns the open and dead jobs with an id, or for "" all.
func (p *process) list(id string) []Job {
	p.site.Helper()
	return call[[]Job](p, "List", id)
}

// awaitJob waits until the last job of an id is as wanted.
func (p *process) awaitJob(id string, isWanted func(Job) bool) {
	p.site.Helper()
	kit.Await(p.site, hangTime, "the next state of "+id, func() bool {
		jobs := p.list(id)
		return len(jobs) > 0 && isWanted(jobs[len(jobs)-1])
	})
}

func isDead(j Job) bool { return j.State == "dead" }

func isSnoozing(j Job) bool { return j.State == "retrying" && j.Attempts == 0 }

func awaitsSignal(j Job) bool { return j.Suspended && j.Notes["await:go"] > 0 }
