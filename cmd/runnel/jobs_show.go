package main

import (
	"cmp"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file has the commands for the history and for one job.

// shownValueBytes is how much of a result or a note the text shows. JSON has all.
const shownValueBytes = 120

// valueCell returns the start of a value for a table.
func valueCell(value []byte) string {
	if len(value) <= shownValueBytes {
		return string(value)
	}
	cut := shownValueBytes
	for cut > shownValueBytes-utf8.UTFMax && !utf8.RuneStart(value[cut]) {
		cut--
	}
	return fmt.Sprintf("%s… (%s)", value[:cut], formatSize(int64(len(value))))
}

func queuesHistory(a *app) *cobra.Command {
	var req ops.JobRequest
	c := dirCommand("history", `List the finished jobs of a queue, the newest first

A queue has a history if it is opened with KeepFinished. 'runnel queues jobs --state dead' lists the dead jobs.
--json shows values, headers and whole results too.`,
		`runnel queues history ./data --group mail --max-jobs 20
runnel queues history ./data --group mail --kind welcome --json`,
		func(dir string) error {
			table := a.out.table("ENDED", "OUTCOME", "KIND", "ID", "TOPIC", "PARTITION", "OFFSET", "ATTEMPTS", "TOOK", "RESULT")
			return list(a, dir, ops.ListHistory, req, "finished jobs", func(j ops.Job) error {
				var took string
				if ms, ok := j.RunMillis(); ok {
					took = (time.Duration(ms) * time.Millisecond).String()
				}
				return table.row(jobToJSON(&j), optional(j.Ended, formatMillis), j.Outcome, fieldCell(j.Kind()), idCell(j.ID),
					j.Topic, j.Record.Partition, j.Record.Offset, j.Attempts, took, valueCell(j.Result))
			})
		})
	workQueues.flag(c, &req.Group, true)
	recordFilterFlags(c, &req)
	maxJobsFlag(c, &req)
	return c
}

func queuesShow(a *app) *cobra.Command {
	var req ops.ShowJobRequest
	c := dirCommand("show", `Show one job with its result, progress, steps, signals and children

Steps, signals and children are in the order of their names. They are removed when the job is finished.
'runnel queues timeline' has them in the order of time, also for a finished job.
--json prints a line for the job and one for each of them, with whole values.`,
		`runnel queues show ./data --group orders --id order-17
runnel queues show ./data --group orders --topic orders --partition 0 --offset 42 --json`,
		func(dir string) error { return run(a, dir, ops.ShowJob, req, newJobPrinter(a.out).print) })
	oneJobFlags(c, &req.OneJob)
	return c
}

// oneJobFlags adds the flags that name a job.
func oneJobFlags(c *cobra.Command, job *ops.OneJob) {
	workQueues.flag(c, &job.Group, true)
	idFlag(c, &job.ID, "the job's `id`")
	nameFlag(c, &job.Topic, "topic", "the `name` of the job's topic, in place of its id")
	completeTopics(c)
	c.Flags().Func("partition", "the `number` of the job's partition", func(s string) (err error) {
		job.Partition, err = parseNumber[int32](s, 0)
		return err
	})
	c.Flags().Func("offset", "the job's `offset`", func(s string) (err error) {
		job.Offset, err = parseNumber[int64](s, 0)
		return err
	})
	c.MarkFlagsOneRequired("id", "topic")
	c.MarkFlagsMutuallyExclusive("id", "topic")
	c.MarkFlagsRequiredTogether("topic", "partition", "offset")
}

// jsonJobDetails, jsonNote and jsonChild are the lines of queues show. Type tells them apart.
type jsonJobDetails struct {
	Type string `json:"type"`
	jsonJob
	Progress     any   `json:"progress,omitzero"`
	Children     int64 `json:"children,omitzero"`
	OpenChildren int64 `json:"open_children,omitzero"`
}

type jsonNote struct {
	Type  string   `json:"type"`
	Name  ops.Text `json:"name"`
	Value ops.Text `json:"value"`
}

type jsonChild struct {
	Type string `json:"type"`
	*ops.Child
	Result ops.Text `json:"result,omitzero"`
}

// jobPrinter prints the results of ops.ShowJob.
type jobPrinter struct {
	out             *output
	notes, children *table
}

func newJobPrinter(out *output) *jobPrinter {
	return &jobPrinter{
		out: out, notes: out.table("TYPE", "NAME", "VALUE"),
		children: out.table("CHILD", "OUTCOME", "TOPIC", "PARTITION", "OFFSET", "RESULT-OR-ERROR"),
	}
}

func (p *jobPrinter) print(part ops.JobPart) error {
	switch {
	case part.Job != nil:
		return p.printJob(part.Job)
	case part.Note != nil:
		call, name := part.Note.Call()
		return p.printNote(call, name, part.Note.Value)
	case part.Signal != nil:
		return p.printNote("signal", part.Signal.Name, part.Signal.Value)
	case part.Child != nil:
		c := part.Child
		end := valueCell([]byte(cmp.Or(c.Error, string(c.Result))))
		return p.children.row(jsonChild{"child", c, ops.Text(c.Result)},
			idCell(c.Name), ops.OutcomeWord(c.Outcome), c.Topic, c.Partition, c.Offset, end)
	}
	return nil
}

func (p *jobPrinter) printNote(word string, name ops.Text, value []byte) error {
	return p.notes.row(jsonNote{word, name, ops.Text(value)}, word, idCell(name), valueCell(value))
}

func (p *jobPrinter) printJob(j *ops.JobDetails) error {
	whole := jsonJobDetails{"job", jobToJSON(&j.Job), jsonBytes(j.Progress), j.Children, j.OpenChildren}
	err := p.out.result(whole, "job at offset %d of %s-%d", j.Record.Offset, j.Topic, j.Record.Partition)
	line := func(name, value string) {
		if value != "" {
			err = cmp.Or(err, p.out.textf("  %-13s%s", name, value))
		}
	}
	line("id", idCell(j.ID))
	line("kind", fieldCell(j.Kind()))
	line("key", fieldCell(j.Record.Key))
	line("state", j.Word())
	line("attempts", fmt.Sprint(j.Attempts))
	line("due", optional(j.Due, formatMillis))
	line("not after", optional(j.NotAfter(), formatMillis))
	line("started", optional(j.Started, formatMillis))
	line("ended", optional(j.Ended, formatMillis))
	line("last error", j.LastError)
	line("value", valueCell(j.Record.Value))
	line("result", valueCell(j.Result))
	line("progress", valueCell(j.Progress))
	if j.Children > 0 {
		line("children", fmt.Sprintf("%d of %d have ended", j.Children-j.OpenChildren, j.Children))
	}
	return err
}

func queuesSignal(a *app) *cobra.Command {
	var req ops.SignalRequest
	var value string
	c := dirCommand("signal", `Give a signal to an open or dead job, and wake it if it is suspended

The first signal of a name counts, until 'runnel queues remove-signal' removes it.
A job with a kind needs a value in JSON.`,
		`runnel queues signal ./data --group orders --id order-17 --name approval --value '{"ok":true}'`,
		func(dir string) error {
			req.Value = []byte(value)
			return run(a, dir, ops.SignalJob, req, func(r ops.Signalled) error {
				if r.IsRepeat {
					return a.out.result(r, "job %s has the signal %s with this value already", idCell(r.ID), idCell(r.Name))
				}
				return a.out.result(r, "job %s has got the signal %s", idCell(r.ID), idCell(r.Name))
			})
		})
	workQueues.flag(c, &req.Group, true)
	idFlag(c, &req.ID, "the job's `id`")
	nameFlag(c, &req.Name, "name", "the signal's `name`")
	c.Flags().StringVar(&value, "value", "", "the signal's value, as `text`")
	c.Flags().BoolVar(&req.Raw, "raw", false, "allow a value that is not JSON for a job with a kind")
	for _, name := range []string{"id", "name"} {
		_ = c.MarkFlagRequired(name) // it exists
	}
	return c
}
