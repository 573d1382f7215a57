package versus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// A contender is a system in one build of this program.
type contender struct {
	System
	label   string
	rank    Role   // in this run; the old commit of a comparison is a peer
	program string // runs its trials
	source  string // the directory of this module; "": the current one
	filled  string // the directory of the log that it reads, once that is written
}

// A runner runs the trials of one invocation.
type runner struct {
	*options
	root       string // all its files are in here
	progress   io.Writer
	contenders []*contender
}

// measureAll adds the chosen rows to a report. Finished rows stay in it if the run is interrupted.
func measureAll(ctx context.Context, o *options, rep *report, progress io.Writer) (err error) {
	dir, err := filepath.Abs(o.dir)
	if err != nil {
		return err
	}
	if err := o.checkSpace(); err != nil {
		return err
	}
	if o.charts != "" { // fail before the run, not after it
		if err := os.MkdirAll(o.charts, 0o777); err != nil {
			return err
		}
	}
	r := &runner{options: o, progress: progress}
	if r.root, err = os.MkdirTemp(dir, "runnel-bench-"); err != nil {
		return err
	}
	defer func() {
		for _, c := range r.contenders {
			err = errors.Join(err, r.remove(c, c.filled))
		}
		err = errors.Join(err, os.RemoveAll(r.root))
	}()
	if err := r.addContenders(ctx); err != nil {
		return err
	}
	stopProfiles, err := o.profiles.Start()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopProfiles()) }()
	rep.Environment = host.Describe(dir)
	for _, c := range r.contenders {
		rep.Systems = append(rep.Systems, description{c.label, c.version(), c.How})
	}
	begin := time.Now()
	for i, row := range o.rows {
		elapsed := time.Since(begin).Round(time.Second)
		fmt.Fprintf(progress, "[%d/%d %v] %s (%s) ", i+1, len(o.rows), elapsed, row.Title, row.Name)
		res, err := r.measure(ctx, row)
		fmt.Fprintln(progress, "", res.figure(res.best(Subject)), res.comparison())
		if err != nil {
			return err
		}
		rep.Results = append(rep.Results, res)
	}
	return nil
}

func (r *runner) addContenders(ctx context.Context) error {
	if r.commits != nil {
		return r.addCommits(ctx)
	}
	program, err := os.Executable()
	for _, s := range r.systems {
		r.contenders = append(r.contenders, &contender{System: s, label: s.Name, rank: s.Role, program: program})
	}
	return err
}

// postgresTimeFactor lengthens the trials of a system on PostgreSQL, whose connections are slow until each has prepared its statements.
const postgresTimeFactor = 12

// newTrial limits the bytes by the time, since the machine's loops and the relays prepare their files for that much.
func (o *options) newTrial(r row, s System) trial {
	t := trial{row: r, System: s.Name, Address: o.kafka, Time: o.time * time.Duration(max(r.Timed.TimeFactor, 1))}
	if r.Database == store.PostgreSQL || s.Postgres {
		t.Address = o.postgres
	}
	if s.Postgres {
		t.Time = max(t.Time, postgresTimeFactor*o.time)
	}
	if r.Timed.Sustained && (s.Role == Subject || s.Role == Variant) {
		t.Time = max(t.Time, o.sustain)
	}
	t.CountAll = (r.Synced || r.Timed.Reach) && !s.remote()
	perSecond := 3e9
	switch {
	case r.Suite == catalog.Link: // only the broker stores its records
		perSecond = 0
	case r.Kind == catalog.Requests:
		perSecond = 5e8
	case r.Kind == catalog.Txn || r.Kind == catalog.Process:
		perSecond = 3e8
	case r.Step == catalog.InTxn:
		perSecond = 1e8
	case r.Synced && r.Kind != catalog.Bulk:
		perSecond = 5e7
	}
	t.MaxBytes = int(min(perSecond*t.Time.Seconds(), 1e9))
	if r.Count > 0 {
		t.MaxBytes = r.Count * machine.RecordBound(store.KeySize+r.Size)
	}
	return t
}

// checkSpace refuses a run that would fill the disk.
func (o *options) checkSpace() error {
	free, known := host.FreeSpace(o.dir)
	var kept int64 // by the logs that are read
	for _, r := range o.rows {
		log := int64(r.Records) * int64(machine.RecordBound(store.KeySize+r.Size)) * 3 / 2
		if r.Reads() {
			kept = log * int64(len(o.systems))
			log = 0
		}
		longest := o.newTrial(r, System{Role: Subject})
		if need := kept + log + 3*int64(longest.MaxBytes); known && need > free {
			return fmt.Errorf("%s needs %v in %s, but only %v are free", r.Name, byteSize(need), o.dir, byteSize(free))
		}
	}
	return nil
}

// measure runs a row with the contenders that take part in it. It fails only if ctx ends, or a session cannot be closed.
func (r *runner) measure(ctx context.Context, row row) (result, error) {
	taking := slices.DeleteFunc(slices.Clone(r.contenders), func(c *contender) bool { return !row.takes(c.System) })
	run := r.takeTurns
	if row.Kind == catalog.Reopen {
		run = r.killEach
	}
	outcomes, err := run(ctx, taking, row)
	if err != nil {
		return result{}, err
	}
	res := result{row: row}
	for i, c := range taking {
		e := entry{System: c.label, Role: c.rank, Durability: row.Durability()}
		if e.Durability == "written" {
			e.Durability = cmp.Or(c.Written, e.Durability)
		}
		switch outcome := outcomes[i]; {
		case errors.Is(outcome.Err, errors.ErrUnsupported):
			continue
		case outcome.Err != nil:
			e.Error = outcome.Err.Error()
		default:
			e.Rounds = outcome.Series
			e.Median = outcome.Series.Median()
		}
		res.Entries = append(res.Entries, e)
	}
	return res, nil
}

func (r *runner) takeTurns(ctx context.Context, taking []*contender, row row) (_ []harness.Outcome, err error) {
	started := sessions{}
	defer func() { err = errors.Join(err, started.close()) }()
	rounds := r.rounds
	if row.Timed.Once {
		rounds = 1
	}
	var sides []harness.Side
	for _, c := range taking {
		sides = append(sides, harness.Side{Label: c.label, Once: c.Once, Run: func(ctx context.Context) (sample harness.Sample, _ error) {
			err := r.withTrial(ctx, c, row, func(t trial) (err error) {
				switch {
				case c.Host != nil:
					sample, err = started.round(ctx, c.System, row, r.root)
				case row.Kind == catalog.Embed:
					sample, err = measureEmbedding(ctx, c, t)
				case row.Kind == catalog.Scripted:
					sample, err = c.Script(ctx, row.Row, store.Config{Dir: t.Dir, Address: t.Address}, t.Time)
				case row.Kind == catalog.Crash:
					sample, err = t.spawnCrash(ctx, c.program)
				default:
					sample, err = r.runTrial(ctx, c, t)
				}
				return err
			})
			return sample, err
		}})
	}
	return harness.Rounds(ctx, rounds, row.Name, sides)
}

// runTrial runs a trial in a child, or in this process if that is being profiled. Only a child can have a quota.
func (r *runner) runTrial(ctx context.Context, c *contender, t trial) (harness.Sample, error) {
	if !r.profiling() || t.Cores > 0 {
		return t.spawn(ctx, c.program)
	}
	defer runtime.KeepAlive(t.liveHeap())
	err := errors.Join(t.run(ctx, c.System), t.close())
	return t.sample, err
}

// killEach runs the rounds of one contender after those of the other, so that one large log exists at a time.
func (r *runner) killEach(ctx context.Context, taking []*contender, row row) ([]harness.Outcome, error) {
	outcomes := make([]harness.Outcome, len(taking))
	for i, c := range taking {
		outcomes[i].Err = r.withTrial(ctx, c, row, func(t trial) (err error) {
			outcomes[i].Series, err = r.killSeries(ctx, c, t)
			return err
		})
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
	return outcomes, nil
}

// withTrial prepares the directory of a contender's trial, calls run, and removes the directory unless it holds the log
// that the reading rows share.
func (r *runner) withTrial(ctx context.Context, c *contender, row row, run func(trial) error) (err error) {
	defer fmt.Fprint(r.progress, ".")
	t := r.newTrial(row, c.System)
	t.Dir = c.filled
	if !row.Reads() || c.filled == "" {
		if t.Dir, err = os.MkdirTemp(r.root, ""); err != nil {
			return err
		}
	}
	defer func() {
		if t.Dir != c.filled {
			err = errors.Join(err, r.remove(c, t.Dir))
		}
	}()
	if row.Reads() && c.filled == "" {
		fill := t
		fill.Kind = kindFill
		if _, err := fill.spawn(ctx, c.program); err != nil {
			return err
		}
		c.filled = t.Dir
	}
	if err := host.SyncFileSystem(r.root); err != nil {
		return err
	}
	return run(t)
}

// killSeries fills a log once and opens it once for each round. Each process adds some records before it is killed.
func (r *runner) killSeries(ctx context.Context, c *contender, t trial) (samples harness.Series, _ error) {
	t.Add = t.Records
	for i := range r.rounds + 1 {
		if i == r.rounds {
			t.Add = 0
		}
		s, err := t.spawn(ctx, c.program)
		if err != nil {
			return nil, err
		}
		samples = append(samples, s)
		t.Have += t.Add
		t.Add = min(t.Records/32+1, 30_000)
	}
	return samples, nil
}

// remove deletes a log, also after an interrupt.
func (r *runner) remove(c *contender, dir string) error {
	err := os.RemoveAll(dir)
	if c.remote() && dir != "" {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		err = errors.Join(err, c.Remove(ctx, store.Config{Dir: dir, Address: r.kafka}))
	}
	return err
}
