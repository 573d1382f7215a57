package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// The errors of a move; see package stream/cluster.
var (
	ErrConflict = errors.New("source and cluster conflict")
	ErrBusy     = errors.New("the source is still in use")
)

func conflictf(format string, args ...any) error {
	return fmt.Errorf("%w: %s; to start this topic over, delete it on the cluster if nothing there needs it",
		ErrConflict, fmt.Sprintf(format, args...))
}

// about names the subject of an error, which may be nil.
func about(subject string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", subject, err)
}

// Options is cluster.MoveOptions.
type Options struct {
	Topics      []string
	Switch      bool // needs a Local source
	SkipQueues  bool
	Compression stream.Compression
	Progress    func(done, total int64)
}

// Info is cluster.MoveInfo.
type Info struct {
	Topics      int      `json:"topics"`
	Partitions  int      `json:"partitions"`
	Records     int64    `json:"records"`
	Copied      int64    `json:"copied_records"`
	CopiedBytes int64    `json:"copied_bytes"`
	Behind      int64    `json:"behind"`
	Groups      int      `json:"groups"`
	Queues      int      `json:"queues"`
	Producers   int      `json:"named_producers"`
	Notes       []string `json:"-"`
}

const (
	workers   = 4           // partitions in work at once; each takes one of the inspect socket's connections
	shortPass = time.Second // a run ends after a pass that took no longer
)

// run is one call of Run.
type run struct {
	o       Options
	source  Source
	admin   stream.Admin
	target  Target
	journal *journal
	fenced  map[*partitionState]bool

	mu          sync.Mutex // guards the rest while workers run
	info        Info
	noted       map[string]bool
	done, total int64 // source offsets
}

// Run copies what the target lacks, and switches if o says so. After an error, Info has the notes and what was copied.
func Run(ctx context.Context, source Source, client stream.Client, o Options) (Info, error) {
	r := &run{o: o, source: source, admin: client.Admin(), fenced: map[*partitionState]bool{}, noted: map[string]bool{}}
	err := r.run(ctx)
	if errors.Is(err, stream.ErrFenced) {
		err = about("another move to this cluster has taken over", err)
	}
	return r.info, err
}

func (r *run) run(ctx context.Context) (err error) {
	opener, ok := r.admin.(Opener)
	if !ok {
		return fmt.Errorf("%w: the target of a move must come from cluster.Connect", stream.ErrUnsupported)
	}
	local, ok := r.source.(Local)
	if r.o.Switch && !ok {
		return fmt.Errorf("%w: stop the program before the switch", ErrBusy)
	}
	s, err := r.source.Describe(ctx, r.o.Topics)
	if err != nil {
		return err
	}
	if r.target, err = opener.OpenMove(ctx, r.o.Compression); err != nil {
		return err
	}
	defer r.target.Close()
	defer func() {
		if errors.Is(err, ErrConflict) && r.journal != nil { // a newer run's records look foreign to this one
			err = cmp.Or(r.journal.checkSoleWriter(ctx, r.admin), err)
		}
	}()
	if r.journal, err = openJournal(ctx, r.admin, r.target); err != nil {
		return about("topic "+JournalTopic, err)
	}
	if r.o.Switch {
		return r.switchOver(ctx, local, s)
	}
	if s.Queues > 0 && !r.o.SkipQueues {
		if err := r.target.CheckQueues(ctx); err != nil {
			r.notef("the switch will fail unless it skips queues: %v", err)
		}
	}
	return r.catchUp(ctx, s)
}

// catchUp copies in passes, until one is short or the source is no longer being caught up with.
func (r *run) catchUp(ctx context.Context, s Snapshot) error {
	for previous := int64(math.MaxInt64); ; previous = r.info.Behind {
		topics, err := r.prepare(ctx, s)
		if err != nil {
			return err
		}
		began := time.Now()
		if err := r.copyAll(ctx, partsOf(topics)); err != nil {
			return err
		}
		if s, err = r.source.Describe(ctx, r.o.Topics); err != nil {
			return err
		}
		if r.summarize(s); r.info.Behind == 0 || r.info.Behind >= previous || time.Since(began) <= shortPass {
			return nil
		}
	}
}

func partsOf(topics []*topic) (ps []*partition) {
	for _, t := range topics {
		ps = append(ps, t.parts...)
	}
	return ps
}

// summarize compares the journal with the source.
func (r *run) summarize(s Snapshot) {
	i := &r.info
	i.Topics, i.Partitions, i.Records, i.Behind = 0, 0, 0, 0
	for _, t := range s.Topics {
		if slices.Contains(reserved, t.Name) {
			continue
		}
		i.Topics++
		for n, source := range t.Partitions {
			p := &partitionState{}
			if state := r.journal.topics[t.Name]; state != nil && state.sourceID == t.ID {
				p = state.partition(int32(n))
			}
			i.Partitions++
			i.Records += p.countFrom(source.Start)
			i.Behind += max(0, source.End-max(p.next(), source.Start))
		}
	}
}

func (r *run) advance(c *Chunk, offsets int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.info.Copied += c.Count
	r.info.CopiedBytes += int64(len(c.Batch))
	if r.done += offsets; r.o.Progress != nil {
		r.o.Progress(r.done, r.total)
	}
}

func (r *run) notef(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if note := fmt.Sprintf(format, args...); !r.noted[note] {
		r.noted[note], r.info.Notes = true, append(r.info.Notes, note)
	}
}

// forEach calls fn for 0 to n-1, concurrently. The first error or panic cancels the other calls, and is returned.
func forEach(parent context.Context, n int, fn func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(n, workers) {
		wg.Go(func() {
			defer func() {
				if v := recover(); v != nil {
					cancel(fmt.Errorf("panic during a move: %v\n%s", v, debug.Stack()))
				}
			}()
			for i := int(next.Add(1)) - 1; i < n && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
				if err := fn(ctx, i); err != nil {
					cancel(err)
				}
			}
		})
	}
	wg.Wait()
	return cmp.Or(parent.Err(), context.Cause(ctx))
}
