package main

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

const stateEntriesHelp = `START is that of a window, or the time of a join's value. DUE is when a key expires, a window ends or a timer fires.
A value is shown as it is if it is JSON, and otherwise as $'…'. --json prints entries as an export has them.
In CSV, any text that a spreadsheet would take for a formula is quoted in the same way.
If the processor has shards, the first column is SHARD, and a key is shown for each shard that has it.

` + stateKeysHelp

var (
	processorColumns  = []string{"PROCESSOR", "CLOCK", "COMMITS", "LATE", "DEAD"}
	collectionColumns = []string{"PROCESSOR", "KIND", "NAME", "ENTRIES"}
	entryColumns      = []string{"KIND", "NAME", "KEY", "START", "DUE", "VALUE"}
	changeColumns     = append([]string{"OFFSET", "TIME"}, entryColumns...)
)

// statePrinter prints the results of runnel state as a table, as CSV or as JSON.
type statePrinter struct {
	out   *output
	isCSV bool

	columns []string
	table   *table
	csv     *csv.Writer
	limited []string // the collections of which --limit has left out entries
}

func (p *statePrinter) addFlags(c *cobra.Command) {
	c.Flags().BoolVar(&p.isCSV, "csv", false, "print CSV with a header")
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if p.isCSV && p.out.json {
			return usageError(c, "give either --csv or --json")
		}
		return nil
	}
}

// begin sets the columns. It can be called again until there is a row.
func (p *statePrinter) begin(columns []string) {
	p.columns = columns
	p.table = p.out.table(columns...)
	if p.isCSV {
		p.csv = csv.NewWriter(p.out)
		_ = p.csv.Write(strings.Fields(strings.ToLower(strings.Join(columns, " ")))) // it stays in the buffer until there is a result
	}
}

// end takes the error of the operation, and returns it.
func (p *statePrinter) end(err error) error {
	if p.csv != nil && err == nil {
		p.csv.Flush() // the output keeps its error
	}
	if len(p.limited) > 0 {
		p.out.Notef("--limit has left out entries of %s", strings.Join(p.limited, ", "))
	}
	return err
}

func (p *statePrinter) row(cells ...string) error {
	if p.csv == nil {
		return p.table.textRow(cells)
	}
	_ = p.csv.Write(cells) // Error has it
	p.csv.Flush()
	return p.csv.Error()
}

// rowOfShard is row with the shard in front, unless that is nil. Only the first entry tells whether a processor has shards.
func (p *statePrinter) rowOfShard(shard *int, cells []string) error {
	const column = "SHARD"
	if shard == nil {
		return p.row(cells...)
	}
	if p.columns[0] != column {
		p.begin(append([]string{column}, p.columns...))
	}
	return p.row(append([]string{fmt.Sprint(*shard)}, cells...)...)
}

// text returns the cell for a key or a name.
func (p *statePrinter) text(s string) string { return p.withoutFormula(formatStateKey(s), s) }

// value returns the cell for a value. A negative number stays a number.
func (p *statePrinter) value(value []byte) string {
	text := formatStateValue(value)
	if text[0] == '-' {
		return text
	}
	return p.withoutFormula(text, string(value))
}

// formula matches what a spreadsheet would compute. In many countries, a spreadsheet begins a new cell at a semicolon.
var formula = regexp.MustCompile(`(^|;[\s"]*)[-=+@＝＋－＠]`)

// withoutFormula returns text, which stands for raw, or else raw in quotes.
func (p *statePrinter) withoutFormula(text, raw string) string {
	if p.isCSV && formula.MatchString(text) {
		return string(appendQuoted(nil, raw, ";"))
	}
	return text
}

func (p *statePrinter) processor(s ops.ProcessorState) error {
	switch {
	case p.out.json:
		return p.out.result(s, "")
	case s.Error != "":
		return p.row(p.text(s.Processor), "unreadable", "", "", "")
	}
	return p.row(p.text(s.Processor), optional(s.Clock, formatMillis), fmt.Sprint(s.Commits), fmt.Sprint(s.Late), fmt.Sprint(s.Dead))
}

func (p *statePrinter) collections(s ops.ProcessorState) error {
	switch {
	case p.out.json:
		return p.out.result(s, "")
	case s.Error != "":
		return p.row(p.text(s.Processor), "unreadable", "", "")
	case len(s.Collections) == 0:
		return p.row(p.text(s.Processor), "", "", "0")
	}
	for _, c := range s.Collections {
		if err := p.row(p.text(s.Processor), c.Kind, p.text(c.Label()), fmt.Sprint(c.Entries)); err != nil {
			return err
		}
	}
	return nil
}

func (p *statePrinter) entry(e ops.StateEntry) error {
	if e.HasMore {
		p.limited = append(p.limited, e.Kind+" "+e.Label())
	}
	if p.out.json {
		return p.jsonLine(export.AppendEntry(nil, e.Entry()))
	}
	return p.rowOfShard(e.Shard, append(p.cellsBeforeValue(e), p.value(e.Value)))
}

func (p *statePrinter) cellsBeforeValue(e ops.StateEntry) []string {
	key := string(e.Key)
	start, due := e.Times()
	if e.Collection().HasJoinKeys() && form.IsJoinKey(key) {
		joined, at, _ := form.SplitJoinKey(key)
		key, start = joined, new(at.UnixMilli())
	}
	return []string{e.Kind, p.text(e.Label()), p.text(key), optional(start, formatMillis), optional(due, formatMillis)}
}

func (p *statePrinter) change(c ops.StateChange) error {
	if p.out.json {
		return p.jsonLine(changeLine(c))
	}
	value := "deleted"
	if !c.IsDeleted {
		value = p.value(c.Value)
	}
	cells := append([]string{fmt.Sprint(c.Offset), formatMillis(c.At)}, p.cellsBeforeValue(c.StateEntry)...)
	return p.rowOfShard(c.Shard, append(cells, value))
}

// changeLine returns the line of the entry with the offset and the time in front. A deletion has "deleted" in place of a value.
func changeLine(c ops.StateChange) []byte {
	entry := export.AppendEntry(nil, c.Entry())
	if c.IsDeleted {
		emptyValue := bytes.LastIndexByte(entry, ',')
		entry = append(entry[:emptyValue], `,"deleted":true}`...)
	}
	return fmt.Appendf(nil, `{"offset":%d,"time":%q,%s`, c.Offset, formatMillis(c.At), entry[1:])
}

func (p *statePrinter) jsonLine(line []byte) error {
	text := strings.ReplaceAll(string(line), "\t", " ") // a tab can only stand between the tokens of a value, where no escape can
	_, err := io.WriteString(p.out, notation.EscapeJSON(text)+"\n")
	return err
}
