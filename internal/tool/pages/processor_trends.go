package pages

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// processorTrends has the samples behind the charts of processors. Unlike trends, it also follows those that run in other programs.
type processorTrends struct {
	mu     sync.Mutex
	byName map[string][]processorSample // none is empty
}

type processorSample struct {
	at         time.Time
	lag, clock *int64 // nil: unknown
}

// add notes figures that were taken between began and now.
func (h *processorTrends) add(processors []ops.ProcessorSummary, began, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byName == nil {
		h.byName = map[string][]processorSample{}
	}
	gap := max(longestGap, 2*refreshFactor*now.Sub(began))
	maps.DeleteFunc(h.byName, func(_ string, samples []processorSample) bool { return now.Sub(samples[len(samples)-1].at) > gap })

	for _, p := range processors {
		samples := h.byName[p.Name]
		if n := len(samples); n > 0 && now.Sub(samples[n-1].at) < sampleSpacing {
			continue
		}
		samples = slices.DeleteFunc(samples, func(s processorSample) bool { return now.Sub(s.at) > trendSpan })
		h.byName[p.Name] = append(samples, processorSample{now, p.Lag, p.Clock})
	}
}

func (h *processorTrends) points(name string, figure func(processorSample) *int64) (points []point) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.byName[name] {
		if value := figure(s); value != nil {
			points = append(points, point{s.at, float64(*value)})
		}
	}
	return points
}

func (h *processorTrends) lagChart(p ops.ProcessorSummary) chart {
	if p.Lag == nil {
		return chart{Title: "Lag", Unit: "unknown"}
	}
	c := newChart("Lag", "offsets", h.points(p.Name, func(s processorSample) *int64 { return s.lag }))
	c.Value = formatNumber(*p.Lag)
	return c
}

// clockChart draws how the clock has advanced, so a clock that stands still is a flat line. now is the wall clock.
func (h *processorTrends) clockChart(p ops.ProcessorSummary, now int64) chart {
	const title = "Clock"
	switch {
	case !p.KnowsState():
		return chart{Title: title, Unit: "unknown"}
	case p.Clock == nil:
		return chart{Title: title, Unit: "not started"}
	}

	points := h.points(p.Name, func(s processorSample) *int64 { return s.clock })
	earliest, latest := float64(*p.Clock), float64(*p.Clock)
	for _, sample := range points {
		earliest, latest = min(earliest, sample.value), max(latest, sample.value)
	}
	for i := range points {
		points[i].value = (points[i].value - earliest) / max(latest-earliest, 1)
	}
	c := newChart(title, notation.FormatRelative(*p.Clock, now), points)
	c.Value = time.UnixMilli(*p.Clock).UTC().Format(time.DateTime)
	c.Range = "has not moved"
	if latest > earliest {
		c.Range = "moved by " + formatAge(int64(latest-earliest))
	}
	return c
}
