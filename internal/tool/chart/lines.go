package chart

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// A Panel is a line chart. It must have a line, and each line a point. The values on a logarithmic axis must be above 0.
type Panel struct {
	Title, Subtitle string
	XTitle          string
	// FormatX makes the horizontal axis linear from 0, and labels its ticks. If it is nil, that axis is logarithmic, and has the labels
	// of the points.
	FormatX func(float64) string
	// FormatY labels the ticks of the vertical axis, which is logarithmic unless IsLinear is set.
	FormatY  func(float64) string
	IsLinear bool
	Lines    []Line
}

// A Line is named on the right of its panel.
type Line struct {
	Name, Colour string
	Style        Style
	Points       []Point // by rising X
}

// A Point is a value of a line.
type Point struct {
	X, Y  float64
	Label string // of X
}

// A Style says how a line is drawn.
type Style string

// The styles.
const (
	Plain  Style = `stroke-width="1.5"`
	Bold   Style = `stroke-width="3.5"`
	Dashed Style = `stroke-width="1.5" stroke-dasharray="5 4"`
)

// These sizes are in pixels.
const (
	panelHeight            = 360
	left, top, bottom      = 64.0, 56.0, panelHeight - 56.0
	textHeight, runeWidth  = 14, 7
	labelWidth, dotsRadius = 56, 3
)

// Lines draws panels in up to two columns.
func Lines(panels ...Panel) []byte {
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

func (p Panel) draw(w io.Writer, width float64) {
	var points []Point
	right := width
	for _, line := range p.Lines {
		points = append(points, line.Points...)
		right = min(right, width-20-runeWidth*float64(utf8.RuneCountInString(line.Name)))
	}
	slices.SortStableFunc(points, func(a, b Point) int { return cmp.Compare(a.X, b.X) })
	horizontal, vertical := p.axes(points)
	x := horizontal.onto(left+8, right)
	y := vertical.onto(bottom, top)

	drawHeading(w, left, p.Title, p.Subtitle)
	drawText(w, (left+right)/2, bottom+38, Ink, `text-anchor="middle"`, p.XTitle)
	for _, tick := range vertical.ticks {
		fmt.Fprintf(w, `<path d="M%.1f %.1fH%.1f" stroke="%s" stroke-opacity="0.3"/>`+"\n", left, y(tick), right, Ink)
		drawText(w, left-6, y(tick)+4, Ink, `text-anchor="end"`, p.FormatY(tick))
	}
	labelled := points
	if p.FormatX != nil {
		labelled = nil
		for _, tick := range horizontal.ticks {
			labelled = append(labelled, Point{X: tick, Label: p.FormatX(tick)})
		}
	}
	free := 0.0
	for _, pt := range labelled {
		if x(pt.X) >= free {
			drawText(w, x(pt.X), bottom+18, Ink, `text-anchor="middle"`, pt.Label)
			free = x(pt.X) + labelWidth
		}
	}
	p.drawLines(w, x, y, right)
}

// axes returns the axes for points that are sorted by X.
func (p Panel) axes(points []Point) (horizontal, vertical axis) {
	horizontal = axis{low: points[0].X, high: points[len(points)-1].X}
	if p.FormatX != nil {
		horizontal = linearAxis(horizontal.high)
	}
	byY := func(a, b Point) int { return cmp.Compare(a.Y, b.Y) }
	least, most := slices.MinFunc(points, byY).Y, slices.MaxFunc(points, byY).Y
	if p.IsLinear {
		return horizontal, linearAxis(most)
	}
	return horizontal, logAxis(least, most)
}

// drawLines draws the lines, with each name beside its last point. Names move where they would overlap.
func (p Panel) drawLines(w io.Writer, x, y func(float64) float64, right float64) {
	end := func(l Line) float64 { return l.Points[len(l.Points)-1].Y }
	lines := slices.SortedFunc(slices.Values(p.Lines), func(a, b Line) int {
		return cmp.Or(cmp.Compare(end(b), end(a)), strings.Compare(a.Name, b.Name))
	})
	nameAt := 0.0
	for i, line := range lines {
		var path strings.Builder
		for _, pt := range line.Points {
			fmt.Fprintf(&path, "%.1f,%.1f ", x(pt.X), y(pt.Y))
			if p.FormatX == nil { // a linear axis has too many points for dots
				fmt.Fprintf(w, `<circle cx="%.1f" cy="%.1f" r="%d" fill="%s"/>`+"\n", x(pt.X), y(pt.Y), dotsRadius, line.Colour)
			}
		}
		fmt.Fprintf(w, `<polyline points="%s" fill="none" stroke="%s" %s/>`+"\n", &path, line.Colour, line.Style)
		nameAt = min(max(nameAt+textHeight, y(end(line))+4), bottom-float64(len(lines)-1-i)*textHeight)
		drawText(w, right+8, nameAt, line.Colour, `font-weight="bold"`, line.Name)
	}
}
