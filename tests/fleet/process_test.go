//go:build linux

package fleet

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// process is a running program.
type process struct {
	program
	fleet   *fleet
	cmd     *exec.Cmd
	readers sync.WaitGroup

	isReady, hasHistory, hasNoLoad, hasExited atomic.Bool
}

// start does not wait until the program is ready.
func (f *fleet) start(what program, files ...*os.File) *process {
	p := &process{program: what, fleet: f, cmd: exec.Command(kit.Must(os.Executable())(f))}
	p.cmd.Env = append(os.Environ(), programVariable+"="+string(kit.Must(json.Marshal(what))(f)))
	p.cmd.ExtraFiles = files
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	events := kit.Must(p.cmd.StdoutPipe())(f)
	log := kit.Must(p.cmd.StderrPipe())(f)
	kit.Check(f, p.cmd.Start())
	p.readers.Go(func() { p.readEvents(events) })
	p.readers.Go(func() { p.readLog(log) })
	f.Cleanup(func() {
		// After a failure, the stacks may show why. Both signals fail for a process that has ended.
		_ = p.cmd.Process.Signal(syscall.SIGCONT)
		_ = p.cmd.Process.Signal(syscall.SIGQUIT)
		_ = p.wait()
	})
	return p
}

func (p *process) readEvents(from io.Reader) {
	defer p.hasExited.Store(true)
	for lines := bufio.NewScanner(from); lines.Scan(); {
		e := event{Process: p.Name}
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			p.fleet.Errorf("%s has written %q: %v", p.Name, lines.Text(), err)
		}
		p.fleet.record(e)
		switch e.Kind {
		case ready:
			p.isReady.Store(true)
		case loadEnded:
			p.hasNoLoad.Store(true)
		}
	}
}

func (p *process) readLog(from io.Reader) {
	for lines := bufio.NewScanner(from); lines.Scan(); {
		p.fleet.log.Printf("%s: %s", p.Name, lines.Text())
		if strings.Contains(lines.Text(), "this instance runs the queue") {
			p.fleet.noteKeeper(p)
		}
		if strings.Contains(lines.Text(), "the history of the queue has been read") {
			p.hasHistory.Store(true)
		}
	}
}

func (p *process) wait() error {
	p.readers.Wait()
	return p.cmd.Wait()
}

func (p *process) signal(s syscall.Signal) {
	if p.hasExited.Load() {
		p.fleet.Fatalf("%s has ended by itself: %v", p.Name, p.wait())
	}
	p.fleet.log.Printf("%s gets the signal %q", p.Name, s)
	kit.Check(p.fleet, p.cmd.Process.Signal(s))
}

func (p *process) note(kind eventKind) {
	p.fleet.record(event{Kind: kind, Time: time.Now(), Process: p.Name})
}

func (p *process) awaitReady() { kit.Await(p.fleet, hangTime, "the start of "+p.Name, p.isReady.Load) }

func (p *process) stop() {
	p.signal(syscall.SIGTERM)
	kit.Await(p.fleet, hangTime, "the end of "+p.Name, p.hasExited.Load)
	if err := p.wait(); err != nil {
		p.fleet.Errorf("%s has not stopped cleanly: %v", p.Name, err)
	}
}

func (p *process) kill() {
	p.note(killed)
	p.signal(syscall.SIGKILL)
	_ = p.wait() // it reports the signal
}

func (p *process) freeze(d time.Duration) {
	p.note(frozen)
	p.signal(syscall.SIGSTOP)
	kit.Pause(p.fleet.Context(), d)
	p.signal(syscall.SIGCONT)
	p.note(thawed)
}
