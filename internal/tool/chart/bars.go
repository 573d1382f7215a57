package chart

import (
	"bytes"
	"fmt"
)

// A BarGroup has bars that share a name and a description.
type BarGroup struct {
	Name, Description string
	Bars              []Bar
}

// A Bar has its label at its end.
type Bar struct {
	Label, Colour string
	Value         float64
}

// Bars draws horizontal bars on one linear scale.
func Bars(title, subtitle string, groups []BarGroup) []byte {
	const left, right, top, barHeight, groupGap = 250.0, chartWidth - 160.0, 56, 16, 14
	height := top
	most := 0.0
	for _, g := range groups {
		height += len(g.Bars)*barHeight + groupGap
		for _, b := range g.Bars {
			most = max(most, b.Value)
		}
	}
	var w bytes.Buffer
	beginSVG(&w, height)
	drawHeading(&w, left, title, subtitle)
	y := float64(top)
	for _, g := range groups {
		drawText(&w, left-10, y+11, Ink, `text-anchor="end" font-weight="bold"`, g.Name)
		drawText(&w, left-10, y+11+barHeight, Ink, `text-anchor="end"`, g.Description)
		for _, b := range g.Bars {
			length := (right - left) * b.Value / most
			fmt.Fprintf(&w, `<rect x="%.1f" y="%.1f" width="%.1f" height="%d" fill="%s"/>`+"\n", left, y, length, barHeight-3, b.Colour)
			drawText(&w, left+length+6, y+11, b.Colour, "", b.Label)
			y += barHeight
		}
		y += groupGap
	}
	w.WriteString("</svg>\n")
	return w.Bytes()
}
