package remotecopy

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/tool/host"
)

// A child is the process of an instance. It is killed when the trial ends.
type child struct {
	cmd        *exec.Cmd
	in         io.Closer
	started    time.Time
	peakMemory atomic.Int64
	ended      chan struct{}
	err        error // of the process, once it has ended

	mu     sync.Mutex
	events []event
}

// An event is a line of an instance's log.
type event struct {
	Time   time.Time
	Msg    string
	Offset int64
}

// pollInterval is how often a child's memory and log are looked at. The times of events are the child's own.
const pollInterval = 20 * time.Millisecond

func (t *trial) start(in instance) (c *child, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	arg, err := json.Marshal(in)
	if err != nil {
		return nil, err
	}
	c = &child{cmd: t.command(self, childArg, string(arg)), started: time.Now(), ended: make(chan struct{})}
	if c.in, err = c.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	lines, err := startWithLines(c.cmd)
	if err != nil {
		return nil, err
	}
	go c.readLog(lines)
	go c.watchMemory()
	return c, nil
}

func (c *child) readLog(lines *bufio.Scanner) {
	defer close(c.ended)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) == nil {
			c.mu.Lock()
			c.events = append(c.events, e)
			c.mu.Unlock()
		}
	}
	c.err = c.cmd.Wait()
}

func (c *child) watchMemory() {
	for c.survives(pollInterval) {
		c.peakMemory.Store(max(c.peakMemory.Load(), host.Memory(c.cmd.Process.Pid)))
	}
}

func (c *child) survives(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-c.ended:
		return false
	}
}

// logged returns the events so far whose messages have a prefix.
func (c *child) logged(prefix string) (events []event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.events {
		if strings.HasPrefix(e.Msg, prefix) {
			events = append(events, e)
		}
	}
	return events
}

// await waits until each of the messages is logged.
func (c *child) await(prefixes ...string) error {
	for _, prefix := range prefixes {
		for len(c.logged(prefix)) == 0 {
			if !c.survives(pollInterval) {
				return fmt.Errorf("an instance has ended before %q: %v", prefix, c.err)
			}
		}
	}
	return nil
}

// first returns the first event with a message that has been awaited, and last the latest one.
func (c *child) first(prefix string) event { return c.logged(prefix)[0] }

func (c *child) last(prefix string) event {
	events := c.logged(prefix)
	return events[len(events)-1]
}

func (c *child) kill() {
	_ = c.cmd.Process.Kill() // it fails only if the process has ended
	<-c.ended
}

// stop has the instance close its engine, and waits for that.
func (c *child) stop() error {
	_ = c.in.Close() // the end of the process closes it too
	<-c.ended
	return c.err
}
