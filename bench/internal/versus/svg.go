package versus

import (
	"bytes"
	"cmp"
	"fmt"
	"html"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// A panel is a line chart with two logarithmic axes.
type panel struct {
	title, axis string
	metric      harness.Metric
	points      []point
	known       []System // decides the colours
}

type point struct {
	system string
	role   Role
	place  int // of the system among all that the program knows
	x, y   float64
	label  string // of x
}

// The background is transparent. All colours are of medium lightness, so that they read on light and on dark pages.
const (
	ink           = "#768390"
	subjectColour = "#e5532b"
)

var palette = []string{
	"#5f7fb8", "#a371f7", "#2f81f7", "#2b9a4c", "#b08800", "#149ca6", "#d957a0", "#a9785c", "#7c9417", "#c2662d", "#8f6fc0", "#4f8f7f",
}

// style returns a line's colour, which is the same in all charts, and its other attributes.
func (p point) style() (colour, attributes string) {
	switch p.role {
	case Subject:
		return subjectColour, `stroke-width="3.5"`
	case Limit:
		return ink, `stroke-width="1.5" stroke-dasharray="5 4"`
	}
	return palette[p.place%len(palette)], `stroke-width="1.5"`
}

const chartWidth, panelHeight, lineHeight = 880, 360, 14

// drawSVG puts the panels in up to two columns.
func drawSVG(panels []panel) []byte {
	var b bytes.Buffer
	across := min(len(panels), 2)
	beginSVG(&b, (len(panels)+1)/2*panelHeight)
	for i, p := range panels {
		fmt.Fprintf(&b, `<g transform="translate(%d %d)">`+"\n", i%2*chartWidth/2, i/2*panelHeight)
		p.draw(&b, float64(chartWidth/across))
		b.WriteString("</g>\n")
	}
	b.WriteString("</svg>\n")
	return b.Bytes()
}

func beginSVG(w io.Writer, height int) {
	fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" `+
		`font-family="sans-serif" font-size="12">`+"\n", chartWidth, height)
}

func drawText(w io.Writer, x, y float64, colour, attributes, text string) {
	fmt.Fprintf(w, `<text x="%.1f" y="%.1f" fill="%s" %s>%s</text>`+"\n",
		x, y, colour, attributes, html.EscapeString(text))
}

// logScale maps the values from low to high to the positions from..to.
func logScale(low, high, from, to float64) func(float64) float64 {
	if low == high {
		low, high = low/2, high*2
	}
	return func(v float64) float64 { return from + (to-from)*math.Log(v/low)/math.Log(high/low) }
}

func (p panel) draw(w io.Writer, width float64) {
	const left, top, bottom = 64.0, 56.0, panelHeight - 56.0
	slices.SortStableFunc(p.points, func(a, b point) int { return cmp.Compare(a.x, b.x) })
	low := 30.0
	high := -30.0
	right := width
	lines := map[string][]point{}
	for _, pt := range p.points {
		low, high = min(low, math.Floor(math.Log10(pt.y))), max(high, math.Floor(math.Log10(pt.y))+1)
		right = min(right, width-20-7*float64(len(pt.system)))
		lines[pt.system] = append(lines[pt.system], pt)
	}
	x := logScale(p.points[0].x, p.points[len(p.points)-1].x, left+8, right)
	y := logScale(math.Pow(10, low), math.Pow(10, high), bottom, top)
	better := "lower"
	if p.metric == harness.Rate {
		better = "higher"
	}
	drawText(w, left, 22, ink, `font-size="15" font-weight="bold"`, p.title)
	drawText(w, left, 40, ink, "", "logarithmic; "+better+" is better")
	drawText(w, (left+right)/2, bottom+38, ink, `text-anchor="middle"`, p.axis)
	for exp := low; exp <= high; exp++ {
		for _, digit := range []float64{1, 2, 5} {
			if digit > 1 && (exp == high || high-low > 2) {
				break
			}
			v := digit * math.Pow(10, exp)
			fmt.Fprintf(w, `<path d="M%.1f %.1fH%.1f" stroke="%s" stroke-opacity="0.3"/>`+"\n", left, y(v), right, ink)
			drawText(w, left-6, y(v)+4, ink, `text-anchor="end"`, p.metric.Format(v))
		}
	}
	free := 0.0
	for _, pt := range p.points {
		if x(pt.x) >= free {
			drawText(w, x(pt.x), bottom+18, ink, `text-anchor="middle"`, pt.label)
			free = x(pt.x) + 56
		}
	}
	// Each line is named on the right. Names move where they would overlap.
	end := func(name string) point { return lines[name][len(lines[name])-1] }
	names := slices.Sorted(maps.Keys(lines))
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(end(b).y, end(a).y) })
	labelAt := 0.0
	for i, name := range names {
		last := end(name)
		if len(lines[name]) == 1 && last.role == Limit && last.x != p.points[len(p.points)-1].x {
			continue
		}
		colour, attributes := last.style()
		var path strings.Builder
		for _, pt := range lines[name] {
			fmt.Fprintf(&path, "%.1f,%.1f ", x(pt.x), y(pt.y))
			fmt.Fprintf(w, `<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`+"\n", x(pt.x), y(pt.y), colour)
		}
		fmt.Fprintf(w, `<polyline points="%s" fill="none" stroke="%s" %s/>`+"\n", &path, colour, attributes)
		labelAt = min(max(labelAt+lineHeight, y(last.y)+4), bottom-float64(len(names)-1-i)*lineHeight)
		drawText(w, right+8, labelAt, colour, `font-weight="bold"`, name)
	}
}
