// Package chart draws line charts and bar charts as SVG, for the benchmarks and for runnel perf.
//
// It imports nothing of the module: a comparison of two commits copies it into both, with the benchmarks.
package chart

import (
	"fmt"
	"html"
	"io"
)

// The background is transparent. All colours are of medium lightness, so that they read on light and on dark pages.
const (
	// Ink is the colour of text and of the grid.
	Ink = "#768390"
	// Accent is the colour of the line or bar that a chart is about.
	Accent = "#e5532b"
)

var palette = []string{
	"#5f7fb8", "#a371f7", "#2f81f7", "#2b9a4c", "#b08800", "#149ca6", "#d957a0", "#a9785c", "#7c9417", "#c2662d", "#8f6fc0", "#4f8f7f",
}

// Colour returns the colour with a number from 0. The colours repeat after twelve.
func Colour(n int) string { return palette[n%len(palette)] }

// chartWidth is in pixels.
const chartWidth = 880

func beginSVG(w io.Writer, height int) {
	fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" `+
		`font-family="sans-serif" font-size="12">`+"\n", chartWidth, height)
}

func drawText(w io.Writer, x, y float64, colour, attributes, text string) {
	fmt.Fprintf(w, `<text x="%.1f" y="%.1f" fill="%s" %s>%s</text>`+"\n", x, y, colour, attributes, html.EscapeString(text))
}

func drawHeading(w io.Writer, x float64, title, subtitle string) {
	drawText(w, x, 22, Ink, `font-size="15" font-weight="bold"`, title)
	drawText(w, x, 40, Ink, "", subtitle)
}
