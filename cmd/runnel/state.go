package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file has the commands that look at the state of a processor.

func init() { register(stateCommand) }

func stateCommand(a *app) *cobra.Command {
	c := family("state", "Look at the tables, windows and timers of processors, and export, import or delete them",
		stateList(a), stateGet(a), stateScan(a), stateHistory(a), stateExport(a), stateImport(a), stateDelete(a))
	c.PersistentPreRun = func(*cobra.Command, []string) { a.servers.needsNoQueues = true }
	return a.acceptServersWithoutQueues(c)
}

const stateCostHelp = `If the processor runs in the program that the command asks, its cache is read. Otherwise its whole state is first loaded
into the temporary directory, which TMPDIR chooses.`

// processorFlag adds --processor.
func processorFlag(c *cobra.Command, p *string) {
	nameFlag(c, p, "processor", "the processor's `name`, its Config.Name")
	completeFlag(c, "processor", ops.ListState, ops.StateListRequest{Brief: true}, func(p ops.ProcessorState) string { return p.Processor })
}

// selectionFlags adds the flags that select entries.
func selectionFlags(c *cobra.Command, s *ops.StateSelection) {
	processorFlag(c, &s.Processor)
	require(c, "processor")
	nameFlag(c, &s.Table, "table", "only the table, windows, timers or join of this `name`")
	stateKeyFlag(c, "key", "this `key`, and the keys that have further parts", func(key ops.Text) { s.Key = &key })
}

func stateList(a *app) *cobra.Command {
	var req ops.StateListRequest
	printer := &statePrinter{out: a.out}
	c := dirCommand("list", `List the processors, and count the entries of their tables, windows and timers

A table without entries is not listed. --json also has the positions in the inputs, and the shapes of the windows.
With shards, the counts are their sums, the clock is the earliest, and --json has their number.
`+stateCostHelp,
		"runnel state ./data\nrunnel state list ./data --processor meter --json\nrunnel state list --servers kafka1:9092 --brief",
		func(dir string) error {
			header, each := collectionColumns, printer.collections
			if req.Brief {
				header, each = processorColumns, printer.processor
			}
			printer.begin(header)
			return printer.end(list(a, dir, ops.ListState, req, "processors", each))
		})
	processorFlag(c, &req.Processor)
	c.Flags().BoolVar(&req.Brief, "brief", false, "load no state, and show each processor's clock, commits, late records and dead letters")
	printer.addFlags(c)
	return c
}

func stateGet(a *app) *cobra.Command {
	c, _ := scanCommand(a, "get", `Show a key in all tables, windows, timers and joins of a processor

It also shows the keys that have further parts: ann finds ["ann","eur"], but not anna.`,
		"runnel state get ./data --processor meter --key ann\nrunnel state get ./data --processor meter --table totals --key ann --json")
	require(c, "key")
	return c
}

func stateScan(a *app) *cobra.Command {
	c, req := scanCommand(a, "scan", `Show the entries of a processor in the order of their keys

All entries are of one committed instant, or of one for each shard.
A running program ends the scan if its output is not read for a minute.`,
		`runnel state scan ./data --processor meter --table totals --from a --to c
runnel state scan ./data --processor ledger --table postings --key ann --reverse --limit 10
runnel state scan ./data --processor meter --table totals --csv > totals.csv`)
	stateKeyFlag(c, "from", "the lowest `key`", func(key ops.Text) { req.From = key })
	stateKeyFlag(c, "to", "the `key` before which the range ends", func(key ops.Text) { req.To = key })
	return c
}

// scanCommand returns a command that prints the entries which its request selects.
func scanCommand(a *app, name, help, example string) (*cobra.Command, *ops.StateScanRequest) {
	req := new(ops.StateScanRequest)
	var limit *int64
	printer := &statePrinter{out: a.out}
	c := dirCommand(name, help+"\n"+stateCostHelp+"\n\n"+stateEntriesHelp, example, func(dir string) error {
		if req.To != "" && req.From >= req.To {
			return errors.New("--from must sort before --to, also with --reverse")
		}
		if limit != nil {
			req.Limit = *limit
		}
		printer.begin(entryColumns)
		return printer.end(list(a, dir, ops.ScanState, *req, "entries", printer.entry))
	})
	selectionFlags(c, &req.StateSelection)
	c.Flags().BoolVar(&req.Reverse, "reverse", false, "show the last key first")
	numberFlag(c, &limit, "limit", 1, "show at most this `number` of entries of each table, window and timer")
	printer.addFlags(c)
	return c, req
}

func stateHistory(a *app) *cobra.Command {
	var req ops.StateSelection
	printer := &statePrinter{out: a.out}
	c := dirCommand("history", `Show how a key has changed, as far as the log still has it

The oldest change comes first. Changes that share a commit show as one, and compaction removes all but the last.
It reads the whole state topic, and also works if that has lost records. OFFSET is in that topic.
Shards come one after the other, and each has its own partition there.

`+stateEntriesHelp,
		"runnel state history ./data --processor meter --table totals --key ann",
		func(dir string) error {
			printer.begin(changeColumns)
			return printer.end(list(a, dir, ops.StateHistory, req, "changes", printer.change))
		})
	selectionFlags(c, &req)
	require(c, "key")
	printer.addFlags(c)
	return c
}
