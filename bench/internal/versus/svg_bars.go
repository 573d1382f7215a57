package versus

import (
	"bytes"
	"fmt"
	"slices"
)

// A barGroup has the bars of one row.
type barGroup struct {
	title, key string
	bars       []bar
}

type bar struct {
	system, colour string
	events         float64
}

// flinkBars returns the events for each core-second, in the rows that have a figure of Flink on RocksDB.
func (rep *report) flinkBars() (groups []barGroup) {
	for _, r := range rep.Results {
		if r.entry(FlinkOnRocksDB).perCoreSecond() == 0 {
			continue
		}
		bars := []bar{
			{"Runnel", subjectColour, r.best(Subject).perCoreSecond()},
			{FlinkOnRocksDB, palette[2], r.entry(FlinkOnRocksDB).perCoreSecond()},
			{FlinkOnHeap, palette[5], r.entry(FlinkOnHeap).perCoreSecond()},
			{"SQLite", palette[4], r.entry(SQLiteSums).perCoreSecond()},
		}
		groups = append(groups, barGroup{r.Title, r.Name, slices.DeleteFunc(bars, func(b bar) bool { return b.events == 0 })})
	}
	return groups
}

// drawBars draws horizontal bars on one linear scale. Each has its figure and its system at its end.
func drawBars(title string, groups []barGroup) []byte {
	const left, right, top, barHeight, groupGap = 250.0, chartWidth - 160.0, 56, 16, 14
	height := top
	most := 0.0
	for _, g := range groups {
		height += len(g.bars)*barHeight + groupGap
		for _, b := range g.bars {
			most = max(most, b.events)
		}
	}
	var w bytes.Buffer
	beginSVG(&w, height)
	drawText(&w, left, 22, ink, `font-size="15" font-weight="bold"`, title)
	drawText(&w, left, 40, ink, "", "linear; higher is better")
	y := float64(top)
	for _, g := range groups {
		drawText(&w, left-10, y+11, ink, `text-anchor="end" font-weight="bold"`, g.key)
		drawText(&w, left-10, y+11+barHeight, ink, `text-anchor="end"`, g.title)
		for _, b := range g.bars {
			length := (right - left) * b.events / most
			fmt.Fprintf(&w, `<rect x="%.1f" y="%.1f" width="%.1f" height="%d" fill="%s"/>`+"\n", left, y, length, barHeight-3, b.colour)
			drawText(&w, left+length+6, y+11, b.colour, "", formatEvents(b.events)+" · "+b.system)
			y += barHeight
		}
		y += groupGap
	}
	w.WriteString("</svg>\n")
	return w.Bytes()
}
