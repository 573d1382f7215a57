package crash

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// A Loop repeatedly starts a child process, crashes it at a random moment, and compares its directory with what it
// reported. Run it with Kill or PowerCut.
type Loop struct {
	Seed   uint64
	Rounds int
	// Child returns the command for a round. It must call RunChild with its standard input and output.
	Child func(dir string, round int) *exec.Cmd
	// Bank is true if the child runs BankWorkload, rather than KillWorkload or PowerCutWorkload.
	Bank bool
}

// LoopStats counts the work of a loop.
type LoopStats struct {
	Rounds, Checks         int
	Early                  int // crashes before the engine was open
	Journals               int // crashes that have left a journal to write back
	Acked, Synced, Commits int
	Delivered              int // records that group members received
	Records                int // read and compared
	Transfers              int // applied by the bank, as of the last check
	Ranges                 int // file ranges written back before a power cut
	Topics                 int // temporary topics created
	Passes, Trims          int // passes of retention and compaction; calls of DeleteRecords
	Lost                   int // records acknowledged as written and lost in a power cut
	Tails                  int // partitions in which recovery found data after the end
}

// A childModel is what a directory must hold, according to the child's lines.
type childModel interface {
	onLine(childLine) error                          // records a line
	onPowerCut()                                     // records a power cut
	check(dir string, r *rand.Rand, full bool) error // opens the directory and compares
}

// A lateModel must learn what the child has done during a power cut, since that may have reached the disk.
type lateModel interface {
	onLateLine(childLine) error // records what a line allows, and not what it promises
}

// A loopRun is a series of rounds on one directory.
type loopRun struct {
	Loop
	r         *rand.Rand
	stats     *LoopStats
	dir       string
	want      childModel
	checkRate float64 // share of rounds that end with a check; after the others the next child recovers
	fullEvery int     // interval, in rounds, of checks that read all records
}

// runRounds calls crash for n rounds, starting with first, and returns the round that failed. The last round always
// ends with a full check.
func (l *loopRun) runRounds(first, n int, crash func(round int) error) (int, error) {
	for i := 1; i <= n; i++ {
		round := first + i - 1
		err := catchPanic(func() error { return crash(round) })
		if needsJournal(l.dir) {
			l.stats.Journals++
		}
		if err == nil && (chance(l.r, l.checkRate) || i == n) {
			err = catchPanic(func() error { return l.want.check(l.dir, l.r, i%l.fullEvery == 0 || i == n) })
		}
		if err != nil {
			return round, err
		}
	}
	return 0, nil
}

// A crashPoint says when a child crashes: at the latest, when its workload ends.
type crashPoint struct {
	lines int           // at this line of the child
	after time.Duration // or this long after its start, unless 0
	hang  time.Duration // the round fails if it takes longer, unless 0
}

// runChild runs a child up to the crash point, calls beforeKill if it is not nil, and kills the child.
func (l *loopRun) runChild(
	round int, at crashPoint, beforeKill func(l *childListener, stdin io.Writer) error,
) (*os.ProcessState, error) {
	cmd := l.Child(l.dir, round)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	listener := &childListener{want: l.want, lines: at.lines, due: make(chan struct{}), done: make(chan struct{})}
	go listener.listen(stdout)
	select {
	case <-afterOrNever(at.after):
	case <-listener.due:
	case <-listener.done:
	case <-afterOrNever(at.hang):
		err = errors.New("the child hangs")
		cmd.Process.Signal(syscall.SIGQUIT) // prints its stacks
	}
	if beforeKill != nil {
		err = errors.Join(err, beforeKill(listener, stdin))
	}
	cmd.Process.Kill()
	<-listener.done
	cmd.Wait() // ProcessState says how it ended
	l.stats.Rounds++
	if !listener.ready {
		l.stats.Early++
	}
	return cmd.ProcessState, errors.Join(err, listener.err)
}

// afterOrNever is time.After, except that 0 means never.
func afterOrNever(d time.Duration) <-chan time.Time {
	if d == 0 {
		return nil
	}
	return time.After(d)
}

// Kill runs the loop in dir with kill -9. An error is a *Failure.
func (l Loop) Kill(dir string) (LoopStats, error) {
	var stats LoopStats
	r := random(l.Seed, 5)
	run := &loopRun{Loop: l, r: r, stats: &stats, dir: dir, want: newKillModel(&stats), checkRate: 0.6, fullEvery: 25}
	maxLines := 2000
	if l.Bank {
		run.want, maxLines = &bankModel{stats: &stats}, 80
	}
	round, err := run.runRounds(1, l.Rounds, func(round int) error {
		at := crashPoint{lines: between(r, 1, maxLines)}
		if chance(r, 0.3) { // possibly before the engine is open
			at.after = time.Duration(between(r, 1, []int{8_000, 40_000}[r.IntN(2)])) * time.Microsecond
		} else if chance(r, 0.2) {
			at.lines = 1
		}
		_, err := run.runChild(round, at, nil)
		return err
	})
	if err != nil {
		return stats, failureAt(fmt.Sprintf("kill %d of %d, directory %s", round, l.Rounds, dir), l.Seed, err)
	}
	return stats, nil
}

// A childListener passes a child's lines to the model until the pipe is closed.
type childListener struct {
	want  childModel
	lines int           // left until the crash is due
	due   chan struct{} // closed when the crash is due, or on an error
	done  chan struct{} // closed after the last line

	cutBegun atomic.Bool // lines are late from now on

	// Valid once done is closed.
	ready bool
	err   error
}

// listen runs in a goroutine of its own.
func (l *childListener) listen(r io.Reader) {
	defer close(l.done)
	l.err = readChildLines(r, func(k childLine) error {
		if l.lines--; l.lines == 0 || l.lines > 0 && k.kind == "done" && k.text == "" { // nothing follows
			l.lines = 0
			close(l.due)
		}
		if l.cutBegun.Load() {
			return l.onLateLine(k)
		}
		if k.kind == "error" {
			return errors.New(k.text)
		}
		l.ready = l.ready || k.kind == "ready"
		return l.want.onLine(k)
	})
	if l.err != nil {
		if l.lines > 0 {
			close(l.due)
		}
		io.Copy(io.Discard, r) // otherwise the child blocks on the pipe
	}
}

// falseAckPrefix starts the error for an acknowledgement as synced without a disk.
const falseAckPrefix = "F4: "

// onLateLine takes a line that is read after a power cut has begun, although the child may have written it long before.
// It promises nothing, and errors are expected, except that of a false acknowledgement.
func (l *childListener) onLateLine(k childLine) error {
	if k.kind == "error" && strings.HasPrefix(k.text, falseAckPrefix) {
		return errors.New(k.text)
	}
	if want, ok := l.want.(lateModel); ok {
		return want.onLateLine(k)
	}
	return nil
}
