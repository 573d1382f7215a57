// Package advice words the ways out that errors and findings about a processor name. Each command stands in single quotes, and a word
// in capitals is for the user to fill in. The tests of the command run them as they are.
package advice

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// For gives advice about one processor.
type For struct {
	Name      string
	IsRemote  bool // its topics are on a server or on Kafka
	HasShards bool

	fileSuffix string
}

// Command returns a call of runnel state.
func (a For) Command(verb string, flags ...string) string {
	where := "DIR"
	if a.IsRemote {
		where = "--servers BROKER"
	}
	words := append([]string{"runnel state", verb, where, "--processor", a.Name}, flags...)
	return "'" + strings.Join(words, " ") + "'"
}

func (a For) file() string { return a.Name + a.fileSuffix + ".jsonl" }

func (a For) exporting(flags ...string) string {
	return "stop all instances, run " + a.Command("export", append([]string{"--file", a.file()}, flags...)...)
}

func (a For) replacing(flags ...string) string {
	return ", and then " + a.Command("import", append([]string{"--file", a.file(), "--replace"}, flags...)...)
}

// Rewrite says how to export the state, and to import it in its own place with some flags.
func (a For) Rewrite(flags ...string) string { return a.exporting() + a.replacing(flags...) }

// Edit says how to correct values.
func (a For) Edit() string { return a.exporting() + ", edit that file" + a.replacing() }

// Drop says how to delete the tables, windows and timers of a name.
func (a For) Drop(name string) string {
	name, _, _ = strings.Cut(name, form.JoinMark)
	return a.Rewrite("--drop", word(name, "NAME"))
}

// ResetClock says how to let the clock begin again with the next record.
func (a For) ResetClock() string { return a.Rewrite("--reset-clock") }

// Recompute says how to handle all input again.
func (a For) Recompute() string {
	return a.Rewrite("--recompute", "--keep", "TABLES", "--drop", "OTHERS") +
		", where TABLES are those that only Update writes, if any, and OTHERS the tables, windows, timers and joins that the handlers write"
}

// Split says how to spread the keys over a number of shards, with further flags of the import.
func (a For) Split(shards int, flags ...string) string {
	flags = append([]string{"--shards", strconv.Itoa(shards)}, flags...)
	return a.Rewrite(flags...) + ", which asks how to split each table"
}

// AddPartitions says how to give an input a number of partitions.
func (a For) AddPartitions(topic string, total int) string {
	tool := "runnel topics alter DIR"
	if a.IsRemote {
		tool = "kafka-topics.sh --bootstrap-server BROKER --alter"
	}
	return fmt.Sprintf("run '%s --topic %s --partitions %d'", tool, topic, total)
}

// FromCache says how to get the state back from a cache. An empty path means that it is not known.
func (a For) FromCache(path string, importFlags ...string) string {
	a.fileSuffix = "-cache" // so that the file of an earlier correction is not imported by mistake
	if a.HasShards {
		return a.exporting("--cache", "CACHE") + a.replacing(importFlags...) +
			", where CACHE is a directory into which you have copied one cache of each shard that has lost state"
	}
	written := word(path, "CACHE")
	text := a.exporting("--cache", written) + a.replacing(importFlags...)
	switch {
	case path == "":
		text += ", where CACHE is the Config.Dir of an instance"
	case written != path:
		text += ", where CACHE is " + kafka.Printable(path)
	}
	return text
}

// AfterLoss says what to do about a state topic that has lost records. path is as for FromCache.
func (a For) AfterLoss(path string) string {
	return "a cache from before the loss can still restore it, so delete none: " + a.FromCache(path) +
		"; if there is no such cache and no backup, export with --accept-loss in place of --cache"
}

// Delete says how to delete the state and the group.
func (a For) Delete() string { return "run " + a.Command("delete", "--execute") }

// Recreate says how to put the state into a new topic of the same name.
func (a For) Recreate() string {
	return a.exporting() + ", then " + a.Command("delete", "--execute") + ", and then " + a.Command("import", "--file", a.file())
}

// word returns a text if any shell takes it as one argument, and otherwise a placeholder.
func word(text, placeholder string) string {
	isSpecial := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("/._-:@", r)
	}
	if text == "" || strings.ContainsFunc(text, isSpecial) {
		return placeholder
	}
	return text
}
