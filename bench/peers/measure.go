package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/peers/store"
)

// A contender is a system in one build of this program.
type contender struct {
	system
	label   string
	rank    role   // in this run; the old commit of a comparison is a peer
	program string // runs its trials
	source  string // the directory of this module; "": the current one
	tags    string // for builds in source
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
	if r.root, err = os.MkdirTemp(dir, "runnel-peers-"); err != nil {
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
	rep.Environment = machine.Describe(dir)
	for _, c := range r.contenders {
		rep.Systems = append(rep.Systems, description{c.label, c.version(), c.how})
	}
	begin := time.Now()
	for i, row := range o.rows {
		fmt.Fprintf(progress, "[%d/%d %v] %s ", i+1, len(o.rows), time.Since(begin).Round(time.Second), row.Name)
		res := r.measure(ctx, row)
		fmt.Fprintln(progress, "", res.figure(res.best(roleSubject)), res.verdict())
		if ctx.Err() != nil {
			return context.Cause(ctx)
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
		r.contenders = append(r.contenders, &contender{system: s, label: s.name, rank: s.role, program: program})
	}
	return err
}

// newTrial limits the bytes by the time, since the machine's loops prepare their files for that much.
func (o *options) newTrial(r row) trial {
	t := trial{row: r, Address: o.kafka, Time: o.time * time.Duration(max(r.stretch, 1))}
	perSecond := 3e9
	if r.Synced && r.Kind != kindBulk {
		perSecond = 5e7
	}
	t.MaxBytes = int(min(perSecond*t.Time.Seconds(), 1e9))
	return t
}

// checkSpace refuses a run that would fill the disk.
func (o *options) checkSpace() error {
	free, known := machine.FreeSpace(o.dir)
	var kept int64 // by the logs that are read
	for _, r := range o.rows {
		log := int64(r.Records) * int64(machine.RecordBound(store.KeySize+r.Size)) * 3 / 2
		if r.reads() {
			kept, log = log*int64(len(o.systems)), 0
		}
		if need := kept + log + 3*int64(o.newTrial(r).MaxBytes); known && need > free {
			return fmt.Errorf("%s needs %v in %s, but only %v are free", r.Name, byteSize(need), o.dir, byteSize(free))
		}
	}
	return nil
}

// measure lets the contenders take turns. Each round starts with another one.
func (r *runner) measure(ctx context.Context, row row) result {
	taking := slices.DeleteFunc(slices.Clone(r.contenders), func(c *contender) bool { return !row.takes(c.system) })
	samples, errs := make([][]sample, len(taking)), make([]error, len(taking))
	rounds := r.rounds
	if row.once || row.Kind == kindReopen {
		rounds = 1
	}
	for round := range rounds {
		for turn := range taking {
			if i := (turn + round) % len(taking); errs[i] == nil && ctx.Err() == nil {
				more, err := r.turn(ctx, taking[i], row)
				samples[i], errs[i] = append(samples[i], more...), err
				fmt.Fprint(r.progress, ".")
			}
		}
	}
	res := result{row: row}
	for i, c := range taking {
		e := entry{System: c.label, Role: c.rank, Durability: row.durability()}
		if e.Durability == "written" {
			e.Durability = cmp.Or(c.written, e.Durability)
		}
		switch err := errs[i]; {
		case errors.Is(err, errors.ErrUnsupported):
			continue
		case err != nil:
			e.Error = err.Error()
		default:
			e.Median, e.Rounds = medians(samples[i]), samples[i]
		}
		res.Entries = append(res.Entries, e)
	}
	return res
}

// turn runs a contender's part of one round.
func (r *runner) turn(ctx context.Context, c *contender, row row) (_ []sample, err error) {
	t := r.newTrial(row)
	t.System, t.Dir = c.name, c.filled
	if !row.reads() || c.filled == "" {
		if t.Dir, err = os.MkdirTemp(r.root, ""); err != nil {
			return nil, err
		}
	}
	defer func() {
		if t.Dir != c.filled {
			err = errors.Join(err, r.remove(c, t.Dir))
		}
	}()
	if row.reads() && c.filled == "" {
		fill := t
		fill.Kind = kindFill
		if _, err := fill.spawn(ctx, c.program); err != nil {
			return nil, err
		}
		c.filled = t.Dir
	}
	if err := machine.SyncFileSystem(r.root); err != nil {
		return nil, err
	}
	var s sample
	switch row.Kind {
	case kindReopen:
		return r.killSeries(ctx, c, t)
	case kindEmbed:
		s, err = measureEmbedding(ctx, c, t)
	default:
		s, err = t.spawn(ctx, c.program)
	}
	return []sample{s}, err
}

// killSeries fills a log once and opens it once for each round, so the systems do not take turns. Each process adds
// some records before it is killed.
func (r *runner) killSeries(ctx context.Context, c *contender, t trial) (samples []sample, _ error) {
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
		t.Have, t.Add = t.Have+t.Add, min(t.Records/32+1, 30_000)
	}
	return samples, nil
}

// remove deletes a log, also after an interrupt.
func (r *runner) remove(c *contender, dir string) error {
	err := os.RemoveAll(dir)
	if c.remote() && dir != "" {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		err = errors.Join(err, c.remove(ctx, store.Config{Dir: dir, Address: r.kafka}))
	}
	return err
}
