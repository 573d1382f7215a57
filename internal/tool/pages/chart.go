package pages

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// chartSide is the width and the height of a chart's coordinates. The stylesheet stretches them.
const chartSide = 100

// chart is a figure and its recent course.
type chart struct {
	Title, Unit string
	Value       string // the latest; "": there is none yet
	Range       string // the values from the lower edge to the upper one
	Span        string // the time from the left edge to the right one
	Line, Area  string // SVG paths; "" with fewer than two points
}

func newChart(title, unit string, points []point) chart {
	c := chart{Title: title, Unit: unit}
	if len(points) == 0 {
		return c
	}
	last := points[len(points)-1]
	c.Value = formatCompact(last.value)
	if len(points) == 1 {
		return c
	}

	highest := 0.0
	for _, p := range points {
		highest = max(highest, p.value)
	}
	top := roundUp(highest)
	span := last.at.Sub(points[0].at)
	c.Range, c.Span = "0 to "+formatCompact(top), span.Round(time.Second).String()

	var line strings.Builder
	for _, p := range points {
		x := chartSide * float64(p.at.Sub(points[0].at)) / float64(span)
		fmt.Fprintf(&line, " %.1f,%.1f", x, chartSide*(1-p.value/top))
	}
	c.Line = "M" + line.String()
	c.Area = fmt.Sprintf("%s V%d H0 Z", c.Line, chartSide)
	return c
}

// roundUp returns the first of 1, 2, 5, 10, 20 and so on that is not below v.
func roundUp(v float64) float64 {
	power := math.Pow(10, math.Floor(math.Log10(max(v, 1))))
	for _, step := range []float64{1, 2, 5} {
		if v <= step*power {
			return step * power
		}
	}
	return 10 * power
}
