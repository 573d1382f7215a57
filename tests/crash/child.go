package crash

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/stream"
)

// A child is the process that a Loop kills. It runs a workload on a directory, and writes a line to its parent after
// each acknowledgement:
//
//	ready                                      the engine is open
//	record PARTITION OFFSET HASH EPOCH LEVEL   a record is at this offset; LEVEL is "synced" or "written"
//	read PARTITION FROM TO                     a group member received these records
//	commit PARTITION OFFSET                    a group's offset is committed
//	done                                       the workload is complete
//	error TEXT                                 a guarantee was broken, or the disk is gone
type child struct {
	dir   string
	round int
	dead  <-chan struct{} // closed once the disk is certainly gone
	eng   *stream.Engine
	out   struct {
		sync.Mutex
		w io.Writer
	}
}

// A ChildWorkload is what a child does: see KillWorkload, BankWorkload and PowerCutWorkload.
type ChildWorkload func(*child, *rand.Rand) error

// RunChild is the main function of a child. A line on in means that the disk is gone. RunChild returns when in ends,
// and the caller must then exit, so that no child outlives its parent.
func RunChild(work ChildWorkload, dir string, seed uint64, round int, in io.Reader, out io.Writer) {
	dead := make(chan struct{})
	c := &child{dir: dir, round: round, dead: dead}
	c.out.w = out
	sizeJournal(uint64(round)) // until the process ends
	go func() { c.reportError(work(c, random(seed, uint64(round)))) }()
	if _, err := bufio.NewReader(in).ReadString('\n'); err == nil {
		close(dead)
		io.Copy(io.Discard, in)
	}
}

func (c *child) line(format string, args ...any) {
	c.out.Lock()
	defer c.out.Unlock()
	fmt.Fprintf(c.out.w, format+"\n", args...)
}

func (c *child) reportError(err error) {
	if err != nil {
		c.line("error %v", strings.ReplaceAll(err.Error(), "\n", "; "))
	}
}

// ensureTopic creates a topic unless an earlier round has.
func (c *child) ensureTopic(ctx context.Context, name string, config stream.TopicConfig) error {
	if err := c.eng.Admin().CreateTopic(ctx, name, config); err != nil && !errors.Is(err, stream.ErrTopicExists) {
		return fmt.Errorf("A10: create topic: %w", err)
	}
	return nil
}

// A childLine is a parsed line of a child.
type childLine struct {
	kind      string
	partition int32
	offset    int64
	to        int64
	hash      uint64
	text      string
}

// readChildLines sends each whole line to f until the child's end of the pipe is closed.
func readChildLines(r io.Reader, f func(childLine) error) error {
	b := bufio.NewReader(r)
	for {
		s, err := b.ReadString('\n')
		if err == io.EOF {
			return nil // ignore a partial last line
		}
		if err != nil {
			return err
		}
		var l childLine
		l.kind, l.text, _ = strings.Cut(strings.TrimSuffix(s, "\n"), " ")
		switch l.kind {
		case "record":
			_, err = fmt.Sscanf(l.text, "%d %d %x", &l.partition, &l.offset, &l.hash)
		case "read":
			_, err = fmt.Sscanf(l.text, "%d %d %d", &l.partition, &l.offset, &l.to)
		case "commit":
			_, err = fmt.Sscanf(l.text, "%d %d", &l.partition, &l.offset)
		case "ready", "done", "error":
		default:
			err = errors.New("unknown")
		}
		if err != nil {
			return fmt.Errorf("line %q: %w", s, err)
		}
		if err := f(l); err != nil {
			return err
		}
	}
}
