package perf

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

// A runner runs a plan once.
type runner struct {
	*Plan
	prefix string
	trials int // so far; each has its own names
}

// Run measures all rows. They take turns, so that a change of the machine's speed affects all alike.
//
// After an error, the report has the rounds that have ended, or is nil if there are none. Errors: round.ErrFault; ctx's; those of the
// targets.
func (p *Plan) Run(ctx context.Context) (*Report, error) {
	r := &runner{Plan: p, prefix: namePrefix + strings.ToLower(rand.Text()[:8])}
	var sites []*site
	for i, t := range p.Targets {
		s := &site{Target: t, info: TargetInfo{Name: t.Name, MaxDisk: p.maxDisk[i]}}
		defer s.release()
		others, err := s.prepare(ctx, r.prefix)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", t.Name, err)
		}
		if len(others) > 0 {
			p.Notef("%s has %s from another run; unless that still runs, delete all that begins with %s, %s",
				t.Name, others[0], namePrefix, howToDelete[s.info.Kind])
		}
		if t.KafkaFlags != s.info.KafkaFlags {
			p.Notef("%s is %s, on which %s has no effect", t.Name, s.info.Kind, t.KafkaFlags)
		}
		sites = append(sites, s)
	}

	var rows []*Row
	for _, pt := range p.points {
		for i, s := range sites {
			rows = append(rows, &Row{Target: i, Value: pt.value, Survives: s.survives(pt.workload.Acks), point: pt, site: s})
		}
	}
	began := time.Now()
	err := r.measure(ctx, rows)
	return p.report(began, sites, rows, err == nil), err
}

func (r *runner) measure(ctx context.Context, rows []*Row) error {
	for n := range r.Rounds {
		for _, row := range rows {
			what := strings.TrimSuffix(fmt.Sprintf("round %d of %d, %s", n+1, r.Rounds, r.label(row.Value, row.site.Name)), ", ")
			measure := r.once
			if row.point.workload.IsSearch() {
				measure = r.search
			}
			if err := measure(ctx, row, what); err != nil {
				return r.at(row.point, row.site.Target, err)
			}
		}
	}
	return nil
}

func (r *runner) once(ctx context.Context, row *Row, what string) error {
	result, err := r.trial(ctx, row, row.point.workload.Rate, what)
	if err == nil {
		row.Rounds = append(row.Rounds, result)
	}
	return err
}

// trial runs a row's workload at a rate.
func (r *runner) trial(ctx context.Context, row *Row, rate float64, what string) (result round.Result, err error) {
	if err := ctx.Err(); err != nil {
		return result, err
	}
	r.trials++
	s := row.site
	config := round.Config{
		Workload: row.point.workload, Values: row.point.values, Prefix: fmt.Sprint(r.prefix, "-", r.trials),
		MaxRecords: row.point.maxRecords(s.info.MaxDisk), IsEmbedded: s.info.Kind == Embedded, IsRealTime: r.IsRealTime,
		Progress: func(phase string, records int64) { r.Progress(what+", "+phase, records) },
	}
	config.Workload.Rate = rate
	if config.IsEmbedded {
		config.Dir = s.Name
	}
	if config.IsEmbedded && r.IsRealTime {
		debug.FreeOSMemory() // that of earlier rounds would count as this one's
	}
	needs := Needs{IsKafka: s.info.Kind == Kafka, HasQueues: config.Workload.IsQueue()}
	err = s.withClient(ctx, needs, func(client stream.Client) (err error) {
		result, err = round.Run(ctx, client, config)
		return err
	})
	if errors.Is(err, round.ErrNoRoom) {
		err = fmt.Errorf("%w; raise --max-disk from %s", err, chart.Bytes(float64(s.info.MaxDisk)))
	}
	return result, err
}

// A Trial is one rate that a search has tried.
type Trial struct {
	Offered float64 `json:"offered_per_second"`
	// Latency is at the percentile of the goal.
	Latency time.Duration `json:"latency_ns"`
	Lasts   bool          `json:"lasts"`
	IsMet   bool          `json:"meets_goal"`
}

// searchPrecision is the ratio of a rate that fails to one that meets the goal, at which a search ends.
const searchPrecision = 1.11

// search adds the round with the highest rate that meets the goal. If none does, it adds that with the lowest rate.
//
// It starts just below the rate that the target reaches without a goal, goes down until the goal is met, and then halves the gap.
func (r *runner) search(ctx context.Context, row *Row, what string) error {
	w := row.point.workload
	best, err := r.trial(ctx, row, 0, what+", without a rate")
	if err != nil {
		return err
	}
	if best.Rate == 0 {
		return errors.New("no record was finished within the measurement; raise --duration")
	}
	const leastRecords = 20 // with fewer, a percentile says nothing
	met, failed := 0.0, 1.05*best.Rate
	for rate, step := 0.95*best.Rate, 2.0; ; {
		result, err := r.trial(ctx, row, rate, what+", at "+chart.Rate(rate))
		if err != nil {
			return err
		}
		trial := judge(w, result.Lasts, result.Histograms)
		trial.Offered = rate
		row.Trials = append(row.Trials, trial)
		if trial.IsMet || met == 0 {
			best = result
		}
		if trial.IsMet {
			met = rate
		} else {
			failed = rate
		}

		if met > 0 {
			rate = math.Sqrt(met * failed)
		} else {
			rate, step = failed/step, 4
		}
		if failed <= met*searchPrecision || (met == 0 && rate*w.Duration.Seconds() < leastRecords) {
			break
		}
	}
	row.Rounds = append(row.Rounds, best)
	row.Figures = append(row.Figures, met)
	return nil
}

// judge compares the times until the acknowledgement and until the delivery with the goal. Either can be the longer one, since a reader
// may get a record before that is synced.
func judge(w workload.Workload, lasts bool, h *round.Histograms) Trial {
	t := Trial{Latency: max(h.Ack().Quantile(w.Goal.PerMille), h.Delivery().Quantile(w.Goal.PerMille)), Lasts: lasts}
	t.IsMet = lasts && (!w.Goal.IsSet() || (h.Ack().Count() > 0 && t.Latency <= w.Goal.Limit))
	return t
}
