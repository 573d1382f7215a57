package perf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

// Options say what to measure.
type Options struct {
	Workload workload.Workload
	// Sweep is a setting with its values, such as "partitions=1,4,16", or "".
	Sweep   string
	Targets []Target
	// Rounds is how often each value runs on each target. The default is 3. It is 1 for a duration above 10 s if nothing is compared.
	Rounds int
	// MaxDisk bounds the bytes that a round stores. The default is 4 GiB on a server. In a directory it is half of the free space, up to
	// 16 GiB.
	MaxDisk int64
	// IsSaved says that a later run may compare itself with this one.
	IsSaved bool
	// Baseline is an earlier result to compare with, or nil.
	Baseline *Report
	// Tolerance is the share by which a figure may differ from the baseline and still count as noise.
	Tolerance float64

	// IsRealTime lets producers keep their pace with the system's timers, which do not work in virtual time.
	IsRealTime bool
	// Notef prints a remark, and Progress shows what runs. Neither may be nil.
	Notef    func(format string, args ...any)
	Progress func(what string, records int64)
}

// A Target is a directory, or else a server or a cluster.
type Target struct {
	Name string
	// KafkaFlags are the flags that Connect applies if the target is Kafka, or "".
	KafkaFlags string
	// Connect is nil if Name is a directory. The caller closes the client.
	Connect func(ctx context.Context, n Needs) (stream.Client, error)
}

// Needs say what a round asks of a client.
type Needs struct {
	IsKafka   bool // the target is known to be Kafka
	HasQueues bool
}

// A Plan is a run that has been checked, and has not touched a target.
type Plan struct {
	Options
	sweep   workload.Setting // zero without one
	points  []point
	maxDisk []int64 // by target
}

// A point is the workload with one value of the sweep.
type point struct {
	value    string
	workload workload.Workload
	values   [][]byte
}

const (
	defaultRounds = 3
	// maxPoints keeps the charts readable, and is far more than a curve needs.
	maxPoints = 64
	maxRounds = 1000
	// maxHeldBytes limits the values of all points together. Those of one never exceed it.
	maxHeldBytes = 1 << 30
)

// NewPlan checks the options and reads the payloads.
func NewPlan(o Options) (*Plan, error) {
	p := &Plan{Options: o}
	if err := p.makePoints(); err != nil {
		return nil, err
	}
	if o.Rounds < 0 || o.Rounds > maxRounds {
		return nil, fmt.Errorf("--rounds must be from 1 to %d", maxRounds)
	}
	if p.Rounds == 0 {
		p.Rounds = defaultRounds
		isCompared := len(p.points) > 1 || len(o.Targets) > 1 || o.IsSaved || o.Baseline != nil
		if !isCompared && p.points[0].workload.Duration > 10*time.Second {
			p.Rounds = 1
		}
	}
	for _, t := range o.Targets {
		bound, err := t.diskBound(o.MaxDisk)
		if err != nil {
			return nil, err
		}
		p.maxDisk = append(p.maxDisk, bound)
		for _, pt := range p.points {
			if err := pt.checkRoom(bound); err != nil {
				return nil, p.at(pt, t, err)
			}
		}
	}
	if o.Baseline != nil {
		return p, p.checkBaseline()
	}
	return p, nil
}

func (p *Plan) makePoints() (err error) {
	p.points = []point{{workload: p.Workload}}
	if p.Sweep != "" {
		if p.points, err = p.parseSweep(); err != nil {
			return fmt.Errorf("--sweep: %w", err)
		}
	}
	changesValues := slices.Contains([]string{"record-size", "payload-file", "randomized", "random-share", "random-values"}, p.sweep.Flag)
	var heldBytes float64
	for i := range p.points {
		pt := &p.points[i]
		if err := pt.workload.Check(); err != nil {
			return p.at(*pt, Target{}, err)
		}
		if i > 0 && !changesValues {
			pt.values = p.points[0].values
			continue
		}
		if pt.values, err = pt.workload.Values(); err != nil {
			return err
		}
		heldBytes += round.MeanValue(pt.values) * float64(len(pt.values))
		if heldBytes > maxHeldBytes {
			return fmt.Errorf("--sweep: the values of all rows take more than %s of memory; sweep fewer at a time", chart.Bytes(maxHeldBytes))
		}
	}
	return nil
}

// partOfANumber matches the second half of 10,000 or 1,024.
var partOfANumber = regexp.MustCompile(`^0\d\d$`)

func (p *Plan) parseSweep() (points []point, err error) {
	name, list, _ := strings.Cut(p.Sweep, "=")
	if p.sweep, err = workload.Find(name); err != nil {
		return nil, err
	}
	texts := strings.Split(list, ",")
	if len(texts) < 2 || len(texts) > maxPoints {
		return nil, fmt.Errorf("want 2 to %d values, as in partitions=1,4,16", maxPoints)
	}
	for _, text := range texts {
		if partOfANumber.MatchString(text) {
			return nil, fmt.Errorf("%s looks like the end of a number, but a comma separates the values", text)
		}
		text = strings.TrimSpace(text)
		if name == p.sweep.Key {
			text = p.sweep.WithUnit(text)
		}
		w, err := p.Workload.With(p.sweep, text)
		if err != nil {
			return nil, fmt.Errorf("%s=%s: %w", p.sweep.Flag, text, err)
		}
		pt := point{value: p.sweep.Get(w), workload: w}
		if slices.ContainsFunc(points, func(other point) bool { return other.value == pt.value }) {
			return nil, fmt.Errorf("%s=%s is given twice", p.sweep.Flag, pt.value)
		}
		if len(points) > 0 && figureOf(w) != figureOf(points[0].workload) {
			return nil, fmt.Errorf("%s and %s measure different things, so run them apart", points[0].value, pt.value)
		}
		points = append(points, pt)
	}
	if p.isCurve(points) {
		slices.SortFunc(points, func(a, b point) int { return cmp.Compare(p.number(a), p.number(b)) })
	}
	return points, nil
}

// isCurve reports whether the values of the sweep are amounts, which have an order.
func (p *Plan) isCurve(points []point) bool {
	_, isAmount := p.sweep.Amount(points[0].workload)
	return isAmount
}

func (p *Plan) number(pt point) float64 {
	amount, _ := p.sweep.Amount(pt.workload)
	return amount
}

// at adds the value of the sweep and the target to an error, where there is more than one.
func (p *Plan) at(pt point, t Target, err error) error {
	if label := p.label(pt.value, t.Name); label != "" {
		return fmt.Errorf("%s: %w", label, err)
	}
	return err
}

// label names a row by what sets it apart from the others.
func (p *Plan) label(value, target string) string {
	var parts []string
	if p.Sweep != "" {
		parts = append(parts, p.sweep.Flag+"="+value)
	}
	if len(p.Targets) > 1 && target != "" {
		parts = append(parts, target)
	}
	return strings.Join(parts, " on ")
}

// Announce says how long the run takes, and how much of each disk.
func (p *Plan) Announce() {
	// A search has about so many trials.
	const trials = 7
	var each time.Duration
	for _, pt := range p.points {
		length := pt.workload.Warmup() + pt.workload.Duration
		if pt.workload.IsSearch() {
			length *= trials
		}
		each += length
	}
	rounds := english.Plural(p.Rounds, "round", "")
	if rows := len(p.points) * len(p.Targets); rows > 1 {
		rounds += fmt.Sprintf(" of each of %d rows", rows)
	}
	length := time.Duration(min(each.Seconds()*float64(p.Rounds*len(p.Targets)), 1e9) * 1e9).Round(time.Second)
	more := "setting up"
	if slices.ContainsFunc(p.points, func(pt point) bool { return pt.workload.Backlog > 0 }) {
		more = "the backlog"
	}
	p.Notef("%s: about %v, and the time for %s", rounds, length, more)

	for i, t := range p.Targets {
		p.Notef("each round stores at most %s on %s, which is removed after it (--max-disk)", chart.Bytes(float64(p.maxDisk[i])), t.Name)
		for _, pt := range p.points {
			if early := pt.describeEarlyEnd(p.maxDisk[i]); early != "" {
				p.Notef("%v", p.at(pt, t, errors.New(early)))
			}
		}
	}
	if pt := p.points[0]; pt.workload.PayloadFile != "" && !pt.workload.IsRandomized {
		p.Notef("%s has %s, of %s on average", pt.workload.PayloadFile, english.Plural(len(pt.values), "value", ""),
			chart.Bytes(round.MeanValue(pt.values)))
	}
	isShort := func(value []byte) bool { return len(value) < round.StampSize }
	if slices.ContainsFunc(p.points, func(pt point) bool { return slices.ContainsFunc(pt.values, isShort) }) {
		p.Notef("values below %d bytes are sent with that size, since each has its number and its time", round.StampSize)
	}
}
