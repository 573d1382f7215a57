package pages

import (
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

const (
	trendSpan = 5 * time.Minute
	// longestGap is the longest time between two samples that a chart bridges with a line, unless refreshes are slower than that.
	// After a longer gap the charts start anew.
	longestGap = time.Minute
	// sampleSpacing is the least time between two samples, a little below shortestRefresh. Closer samples, from several tabs, would
	// only make rates noisy.
	sampleSpacing = 900 * time.Millisecond
	// maxFollowed bounds the groups and queues that have a trend of their own.
	maxFollowed = 500
)

// trends has the samples behind the charts. It grows only while a page is open.
type trends struct {
	mu      sync.Mutex
	samples []sample
}

// sample is the figures of one moment.
type sample struct {
	at       time.Time
	appended int64
	groups   reading            // of all groups
	queues   reading            // of all queues
	byName   map[string]reading // groups and queues share their names
	// isPartial says that the sums lack some queues.
	isPartial bool
}

// reading is the state of groups or queues.
type reading struct{ backlog, accepted int64 }

// add notes figures that were taken between began and now.
func (h *trends) add(o *ops.Overview, began, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !o.Running {
		h.samples = nil
		return
	}
	if n := len(h.samples); n > 0 {
		last := &h.samples[n-1]
		if began.Before(last.at) || now.Sub(last.at) < sampleSpacing { // the first may be older than the last sample
			return
		}
		isAnotherRun := o.Appended < last.appended
		if isAnotherRun || now.Sub(last.at) > max(longestGap, 2*refreshFactor*now.Sub(began)) {
			h.samples = nil
		}
	}
	h.samples = slices.DeleteFunc(h.samples, func(s sample) bool { return now.Sub(s.at) > trendSpan })

	s := sample{at: now, appended: o.Appended, byName: map[string]reading{}, isPartial: o.IsPartial}
	note := func(total *reading, name ops.Text, r reading) {
		total.backlog += r.backlog
		total.accepted += r.accepted
		if len(s.byName) < maxFollowed {
			s.byName[string(name)] = r
		}
	}
	for _, q := range o.Queues {
		if q.Error == "" {
			note(&s.queues, q.Group, reading{q.Backlog(), q.Accepted})
		}
	}
	for _, g := range o.Groups {
		note(&s.groups, g.Group, reading{backlog: g.Lag})
	}
	h.samples = append(h.samples, s)
}

// point is a value at a time.
type point struct {
	at    time.Time
	value float64
}

// levels returns a figure of each sample that has it.
func (h *trends) levels(figure func(*sample) (value int64, ok bool)) (points []point) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.samples {
		if value, ok := figure(&h.samples[i]); ok {
			points = append(points, point{h.samples[i].at, float64(value)})
		}
	}
	return points
}

// rates returns by how much a counter has grown in a second, from each sample to the next.
func (h *trends) rates(counter func(*sample) (value int64, ok bool)) (points []point) {
	levels := h.levels(counter)
	for i := 1; i < len(levels); i++ {
		growth := max(levels[i].value-levels[i-1].value, 0)
		points = append(points, point{levels[i].at, growth / levels[i].at.Sub(levels[i-1].at).Seconds()})
	}
	return points
}

func (h *trends) backlogOf(name ops.Text) []point {
	return h.levels(func(s *sample) (int64, bool) {
		r, ok := s.byName[string(name)]
		return r.backlog, ok
	})
}

func (h *trends) rateOf(queue ops.Text) []point {
	return h.rates(func(s *sample) (int64, bool) {
		r, ok := s.byName[string(queue)]
		return r.accepted, ok
	})
}
