package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// This file has the commands that change the state of a processor.

const stateImportHelp = `Give a stopped processor the state of an export, or a table of rows

The whole file is checked first, in the temporary directory. A cut file or a bad line changes nothing. If the import is
interrupted later, the processor does not run until you repeat it. A missing data directory is created.
The file becomes the whole state, also with --table. A processor that has a state needs --replace, and also --force
unless the file is an export of that state.

Shards:
  The processor gets the shards of the export, or with --shards a multiple of them. A split, and rows for a processor
  with shards, need --by-key, --by-first-part or --copy for each table, window, timer and join.
  Each input needs a multiple of that many partitions, and its unread records must lie in the shards of their keys.

Rows (--table):
  The file is CSV with a header, or has a JSON object on each line; see 'runnel produce --help' for the dialects.
  --key-field a,b makes the key state.Key(a, b), and b:number makes that part state.Number(b). A key may occur once.
  The value is the whole row as a JSON object, or the one column or field that --value-field names.
  Without --key-field, each row has a key and a value, as 'runnel state scan' prints them.
  The processor then reads its inputs from their oldest records.

Types (--types at=time,active=boolean):
  A type converts a column of CSV or a field of JSON. \N is null, and except in text so are NULL and an empty cell.
  time     becomes what a time.Time decodes, with its offset or that of --timezone. 'runnel produce --help' has the
           spellings. It may be before 1970, and MySQL's 0000-00-00 is null
  boolean  1, -1, true, t, yes, y and on; 0, false, f, no, n and off
  number   also +5, 007 and .5
  text     a string, also for digits. --text-columns does the same for CSV, and keeps \N
  json     text that holds JSON

Types of other columns in CSV:
  12, -0.5 and 12.00 (as 12) are numbers. true, false, t and f are booleans. Objects, arrays and strings of JSON stay as
  they are. An empty cell, NULL and \N are null. All else is a string, also 007. Of times, only those that SQL writes
  with a zone, such as 2026-03-01 04:00:00+01, are rewritten for a time.Time.
  A column with cells of two types, or with numbers like 1,50 or $12, is an error.`

// stateImporter is one run of state import.
type stateImporter struct {
	a      *app
	req    ops.StateImportRequest
	file   string
	rows   rowOptions
	dryRun bool
}

func stateImport(a *app) *cobra.Command {
	im := &stateImporter{a: a}
	c := dirCommand("import", stateImportHelp,
		`runnel state import ./data --processor meter --file meter.jsonl --replace
runnel state import ./data --processor ledger --file ledger.jsonl --replace --recompute --keep accounts --drop totals
runnel state import ./data --processor meter --file meter.jsonl --replace --shards 4 --by-key totals,hourly --copy seen
runnel state import ./data --processor meter --file totals.csv --table totals --key-field customer --value-field total`,
		im.run)
	c.PreRunE = func(c *cobra.Command, _ []string) error { return im.checkFlags(c) }
	f, req := c.Flags(), &im.req
	processorFlag(c, &req.Processor)
	require(c, "processor")
	nameFlag(c, &im.file, "file", "the `file` to read (default: -, standard input)")
	f.BoolVar(&req.Replace, "replace", false, "replace the state that the processor has")
	f.BoolVar(&req.Force, "force", false, "import even if that loses or repeats work")
	f.BoolVar(&im.dryRun, "dry-run", false, "only check the file, and say what the import would do")
	namesFlag(c, &req.Drop, "drop", "leave out the tables, windows, timers and joins of these `names`")
	f.BoolVar(&req.Recompute, "recompute", false, "handle all input again; name each table, window, timer and join in --keep or --drop")
	namesFlag(c, &req.Keep, "keep", "with --recompute, the `names` of the tables to keep")
	f.BoolVar(&req.AllowReturned, "allow-returned", false, "recompute even if dead letters that were produced again may count twice")
	f.BoolVar(&req.ResetClock, "reset-clock", false, "let the clock begin again with the next record")
	f.Func("clock", "set the clock to this `time`", func(s string) error {
		ms, err := notation.ParseTime(s)
		req.Clock = time.UnixMilli(ms).UTC()
		return err
	})
	nameFlag(c, &req.Table, "table", "the file is not an export, but has the rows for the table of this `name`")
	im.rows.addFlags(c)
	im.addShardFlags(c)
	return c
}

func (im *stateImporter) addShardFlags(c *cobra.Command) {
	req := &im.req
	c.Flags().Func("shards", "split the state into this `number` of shards", func(s string) error {
		count, err := parseNumber(s, int32(1))
		req.Shards = int(count)
		return err
	})
	namesFlag(c, &req.ByKey, "by-key", "put each entry of these `names` into the shard of its key")
	namesFlag(c, &req.ByFirstPart, "by-first-part", "put each entry of these `names` into the shard of its key's first part")
	namesFlag(c, &req.Copy, "copy", "copy the tables of these `names` to each new shard that comes from their old one")
	nameFlag(c, &req.Partitioner, "partitioner", "the `name` of Config.Partitioner, if it is set: crc32 (librdkafka) or fnv1a (sarama)")
	c.Flags().BoolVar(&req.AllowMisplaced, "allow-misplaced", false, "split even if unread records lie in other shards than their keys")
}

func (im *stateImporter) checkFlags(c *cobra.Command) error {
	rowFlag := slices.IndexFunc(rowFlags, c.Flags().Changed)
	csvFlag := slices.IndexFunc(rowCSVFlags, c.Flags().Changed)
	switch {
	case rowFlag >= 0 && im.req.Table == "":
		return usageError(c, "--%s is for rows, so it needs --table", rowFlags[rowFlag])
	case im.rows.valueField != "" && len(im.rows.keyFields) == 0:
		return usageError(c, "--value-field needs --key-field")
	case len(im.rows.types) > 0 && len(im.rows.keyFields) == 0:
		return usageError(c, "--types needs --key-field")
	case slices.ContainsFunc(timeReaderFlags, c.Flags().Changed) && len(im.rows.types) == 0:
		return usageError(c, "--timestamp-format, --timezone and --repeated-hour are for the times of --types")
	case im.file == "" && terminalWidth(im.a.stdin) > 0:
		return usageError(c, "name the file with --file")
	case csvFlag >= 0 && im.rows.format.syntax == jsonSyntax:
		return usageError(c, "--%s is for CSV", rowCSVFlags[csvFlag])
	case csvFlag >= 0:
		im.rows.format.syntax = csvSyntax
	}
	return nil
}

func (im *stateImporter) run(dir string) error {
	if isStandardStream(im.file) {
		return im.importCopy(dir, im.a.stdin)
	}
	file, err := os.Open(im.file)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	if im.req.Table != "" || !info.Mode().IsRegular() {
		return im.importCopy(dir, file)
	}
	return im.importFile(dir, file, info.Size())
}

// importCopy reads all input into a temporary file before it opens the directory, from which the writer of a pipe may be exporting.
func (im *stateImporter) importCopy(dir string, input io.Reader) error {
	copied, err := os.CreateTemp("", "runnel-import-")
	if err != nil {
		return err
	}
	if os.Remove(copied.Name()) != nil { // where an open file can be removed, not even a kill leaves it behind
		defer os.Remove(copied.Name())
	}
	defer copied.Close()

	counted := &countingWriter{w: copied, out: im.a.out}
	done := make(chan error, 1)
	go func() { done <- im.copyInput(counted, input) }() // a read cannot be interrupted
	select {
	case err = <-done:
	case <-im.a.ctx.Done():
	}
	if err = cmp.Or(im.a.ctx.Err(), err); err != nil { // Ctrl-C may have ended the writer of the pipe first
		return err
	}
	return im.importFile(dir, copied, counted.size)
}

func (im *stateImporter) copyInput(w io.Writer, input io.Reader) error {
	if im.req.Table == "" {
		_, err := io.Copy(w, input)
		return err
	}
	buffered := bufio.NewWriterSize(w, 64<<10)
	if err := im.rows.convert(buffered, input, string(im.req.Table), im.a.out.Notef); err != nil {
		return err
	}
	return buffered.Flush()
}

// countingWriter shows the progress of its writes.
type countingWriter struct {
	w    io.Writer
	out  *output
	size int64
}

func (c *countingWriter) Write(b []byte) (int, error) {
	n, err := c.w.Write(b)
	c.size += int64(n)
	c.out.Progress(ops.Progress{What: "reading the input", Done: c.size, Bytes: true})
	return n, err
}

func (im *stateImporter) importFile(dir string, file *os.File, size int64) error {
	im.req.Upload = ops.Upload{Content: io.NewSectionReader(file, 0, size), Size: size}
	isNew := !im.a.usesServers() && ops.CheckDir(dir, ops.ReadAll) != nil && ops.CheckDir(dir, ops.Create) == nil
	if isNew {
		im.a.out.Notef("there is no data directory %s yet, so the import goes into a new one", dir)
	}
	switch {
	case im.dryRun && isNew:
		return im.planInMemory()
	case im.dryRun:
		return run(im.a, dir, ops.PlanImportState, im.req, im.print)
	}
	err := run(im.a, dir, ops.ImportState, im.req, im.print)
	if errors.Is(err, context.Canceled) {
		im.a.out.Notef("if the import had begun to write, processor %s does not run until you repeat it", im.req.Processor)
	}
	return err
}

// planInMemory is the dry run for a directory that does not exist.
func (im *stateImporter) planInMemory() error {
	empty, err := stream.OpenMemory(&stream.Options{WallClock: im.a.clock})
	if err != nil {
		return err
	}
	err = ops.PlanImportState.Run(im.a.ctx, ops.InProgram(empty, im.a.out), im.req, im.print)
	return errors.Join(err, empty.Close())
}

func (im *stateImporter) print(r ops.StateImported) error {
	what := english.Plural(int(r.Entries), "entry", "") + " and " + english.Plural(r.Positions, "position", "")
	if r.Dropped > 0 {
		what += fmt.Sprintf(", with %s left out", english.Plural(int(r.Dropped), "entry", ""))
	}
	if im.dryRun {
		return im.a.out.result(r, "processor %s unchanged; without --dry-run it gets %s", r.Processor, what)
	}
	return im.a.out.result(r, "processor %s imported: %s", r.Processor, what)
}

func stateDelete(a *app) *cobra.Command {
	var req ops.StateDeleteRequest
	var execute bool
	c := dirCommand("delete", `Delete the state topic and the consumer group of a stopped processor

Without --execute it only says what would be lost. The dead letters, the late records and the caches stay.`,
		"runnel state delete ./data --processor meter --execute",
		func(dir string) error {
			op := ops.PlanDeleteState
			if execute {
				op = ops.DeleteState
			}
			err := run(a, dir, op, req, func(r ops.StateChanged) error { return a.out.result(r, "processor %s %s", r.Processor, r.Action) })
			if err == nil && !execute {
				a.out.Notef("nothing was changed; add --execute")
			}
			return err
		})
	processorFlag(c, &req.Processor)
	require(c, "processor")
	c.Flags().BoolVar(&execute, "execute", false, "delete it")
	c.Flags().Bool("dry-run", false, "only say what would be lost, which is the default")
	c.MarkFlagsMutuallyExclusive("execute", "dry-run")
	return c
}
