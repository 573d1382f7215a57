package main

import (
	"errors"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// jsonJob is a job as a line of JSON. Its times have the form of jsonRecord.Timestamp.
type jsonJob struct {
	jsonRecord
	Group     ops.Text          `json:"group,omitzero"` // only in a listing of all queues
	ID        ops.Text          `json:"job_id,omitzero"`
	State     stream.JobState   `json:"state"`
	Attempts  int               `json:"attempts"`
	Due       any               `json:"due,omitzero"`
	EndedAt   any               `json:"ended_at,omitzero"`
	LastError string            `json:"last_error,omitzero"`
	Kind      ops.Text          `json:"job_kind,omitzero"`
	Suspended bool              `json:"suspended,omitzero"`
	Outcome   stream.JobOutcome `json:"outcome,omitzero"` // of a finished job
	StartedAt any               `json:"started_at,omitzero"`
	Result    ops.Text          `json:"result,omitzero"`
}

func jobToJSON(j *ops.Job) jsonJob {
	out := jsonJob{
		jsonRecord: toJSON(j.Topic, &j.Record), ID: j.ID, State: j.State, Attempts: j.Attempts, LastError: j.LastError,
		Kind: ops.Text(j.Kind()), Suspended: j.Suspended, Result: ops.Text(j.Result),
	}
	if j.State == stream.JobFinished {
		out.Outcome = j.Outcome
	}
	if j.Started != nil {
		out.StartedAt = jsonTime(*j.Started)
	}
	if j.Due != nil {
		out.Due = jsonTime(*j.Due)
	}
	if j.Ended != nil {
		out.EndedAt = jsonTime(*j.Ended)
	}
	return out
}

func queuesJobs(a *app) *cobra.Command {
	var req ops.JobRequest
	var layout jobLayout
	c := dirCommand("jobs", `List the jobs of one queue or of all that match all the given filters

A finished job is known for the queue's KeepFinished, or by its id within DedupWindow. --id and --state finished find it.
--json shows values and headers too.`,
		`runnel queues jobs ./data --state scheduled,retrying
runnel queues jobs ./data --group mail --id welcome-17 --json`,
		func(dir string) error {
			if req.Group == "" {
				return a.listAllJobs(dir, req, layout)
			}
			table := a.out.table(layout.columns()...)
			return list(a, dir, ops.ListJobs, req, "jobs", func(j ops.Job) error {
				return table.row(jobToJSON(&j), layout.cells(&j)...)
			})
		})
	workQueues.flag(c, &req.Group, false)
	jobFlags(c, &req)
	maxJobsFlag(c, &req)
	c.Flags().BoolVar(&layout.isWide, "wide", false, "also show each job's kind, and whether it is suspended")
	return c
}

func maxJobsFlag(c *cobra.Command, req *ops.JobRequest) {
	numberFlag(c, &req.Limit, "max-jobs", 1, "list at most this `number` of jobs")
}

// jobLayout chooses the columns of a list of jobs. Scripts rely on the columns of the narrow layout.
type jobLayout struct{ isWide bool }

func (l jobLayout) columns() []string {
	columns := []string{"TOPIC", "PARTITION", "OFFSET", "STATE", "ATTEMPTS", "DUE", "KEY", "ID"}
	if l.isWide {
		columns = append(columns, "KIND", "SUSPENDED")
	}
	return append(columns, "LAST-ERROR")
}

func (l jobLayout) cells(j *ops.Job) []any {
	r := &j.Record
	cells := []any{
		j.Topic, r.Partition, r.Offset, j.State, j.Attempts, optional(j.Due, formatMillis), fieldCell(r.Key), idCell(j.ID),
	}
	if l.isWide {
		cells = append(cells, fieldCell(j.Kind()), yesOrNo(j.Suspended))
	}
	return append(cells, j.LastError)
}

// idCell formats an id or a name like fieldCell, except that an empty text gives an empty cell.
func idCell(id ops.Text) string {
	if id == "" {
		return ""
	}
	return fieldCell([]byte(id))
}

// listAllJobs lists the jobs of all queues, each with its queue. The request's limit is for all of them together.
func (a *app) listAllJobs(dir string, req ops.JobRequest, layout jobLayout) error {
	limit := req.Limit
	req.Limit = nil
	request := func(queue ops.Text) ops.JobRequest {
		req.Group = queue
		return req
	}
	table := a.out.table(append([]string{"QUEUE"}, layout.columns()...)...)
	var listed int64
	return listInAllQueues(a, dir, ops.ListJobs, request, "jobs", func(queue ops.Text, j ops.Job) error {
		if limit != nil && listed == *limit {
			a.out.Notef("more jobs follow")
			return errListIsFull
		}
		listed++
		job := jobToJSON(&j)
		job.Group = queue
		return table.row(job, append([]any{queue}, layout.cells(&j)...)...)
	})
}

// fieldCell returns a key or an id for a table, in the form that --key and --id read. nil gives an empty cell.
func fieldCell(field []byte) string {
	switch {
	case field == nil:
		return ""
	case string(field) == "-": // as a table shows an empty cell
		return quoteOpen + "-'"
	}
	return string(appendField(nil, field, "\t"))
}

func queuesCancel(a *app) *cobra.Command {
	return jobChange{name: "cancel", outcome: "cancelled", op: ops.CancelJobs, plan: ops.PlanCancelJobs}.command(a,
		`Finish jobs without running them, and dismiss dead ones

It does not ask, and cannot be undone. The context of a running handler ends.
The jobs' undos run, and their children keep running. 'runnel queues cancel-job' has more options.`,
		`runnel queues cancel ./data --group mail --id welcome-17
runnel queues cancel ./data --group mail --state dead --error "no such user"
runnel queues cancel ./data --group mail --all --dry-run`)
}

func queuesErase(a *app) *cobra.Command {
	return jobChange{name: "erase", outcome: "erased", op: ops.EraseJobs, plan: ops.PlanEraseJobs}.command(a,
		`Remove finished and dead jobs from the disk, with their steps and messages

It does not ask, and cannot be undone. It rewrites the queue's topics and the metadata store.
It spares open jobs, jobs with undos that have not run, and the children of unfinished jobs,
which --dry-run counts too. If anything remains, it fails and names each place.
It does not reach backups, the remote copy and standbys.
To list its finished jobs beforehand, add --state finished.`,
		`runnel queues erase ./data --group mail --key customer-7`)
}

func queuesRunNow(a *app) *cobra.Command {
	return jobChange{name: "run-now", outcome: "made due", op: ops.RunJobsNow, plan: ops.PlanRunJobsNow}.command(a,
		`End the wait of scheduled, retrying and dead jobs

A pause and the queue's PerKey still apply. A dead job begins with attempt 1 again.
Only the last job of an id comes back. An earlier one is finished as replaced, or as a
duplicate if an open job has its id. A workflow that waits for a sleep, a signal, a message
or its children keeps waiting. A job stays dead if a later job of its id has succeeded,
unless --offset names it.`,
		`runnel queues run-now ./data --group mail --state retrying
runnel queues run-now ./data --group mail --id welcome-17`)
}

func queuesReschedule(a *app) *cobra.Command {
	var due dueOptions
	change := jobChange{name: "reschedule", outcome: "rescheduled", op: ops.RescheduleJobs, plan: ops.PlanRescheduleJobs}
	change.complete = func(req *ops.JobRequest) { req.Due = due.time(a.now).UnixMilli() }
	c := change.command(a, `Give a new due time to ready, scheduled, held and retrying jobs

The jobs keep their records, attempts and steps.`,
		`runnel queues reschedule ./data --group mail --id welcome-17 --at 2026-03-01T09:00:00Z
runnel queues reschedule ./data --group mail --kind digest --delay 2h`)
	due.addFlags(c)
	c.MarkFlagsOneRequired("at", "delay")
	return c
}

const filtersHelp = `It changes the jobs that match all the given filters, and succeeds even if none does.
'runnel queues jobs' with the same filters lists them.`

// jobChange is what differs between the commands that change the selected jobs.
type jobChange struct {
	name, outcome string
	op, plan      ops.Op[ops.JobRequest, ops.JobsChanged]
	complete      func(*ops.JobRequest) // adds what the command's own flags say; may be nil
}

func (change jobChange) command(a *app, help, example string) *cobra.Command {
	var req ops.JobRequest
	var dryRun bool
	var c *cobra.Command
	c = dirCommand(change.name, help+"\n"+filtersHelp, example,
		func(dir string) error {
			switch filtered := slices.ContainsFunc(jobFilters, c.Flags().Changed); {
			case !filtered && !req.All:
				return usageError(c, "select jobs with --%s, or all with --all", strings.Join(jobFilters, ", --"))
			case filtered && req.All:
				return usageError(c, "--all means every job, so it takes no filter")
			}
			if change.complete != nil {
				change.complete(&req)
			}
			op, outcome := change.op, change.outcome
			if dryRun {
				op, outcome = change.plan, "would be "+outcome
			}
			return run(a, dir, op, req, func(r ops.JobsChanged) error {
				if r.StillWaiting > 0 {
					a.out.Notef("this does not end the wait of %s; see 'runnel queues end-sleep', 'signal' and 'send'",
						english.Plural(r.StillWaiting, "workflow", ""))
				}
				return a.out.result(r, "%s %s in queue %s", english.Plural(r.Jobs-r.StillWaiting, "job", ""), outcome, r.Group)
			})
		})
	workQueues.flag(c, &req.Group, true)
	jobFlags(c, &req)
	c.Flags().BoolVar(&req.All, "all", false, "all jobs of the queue, in place of filters")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only count the jobs that would change")
	return c
}

// jobFilters are the flags of jobFlags that select jobs.
var jobFilters = []string{"state", "id", "key", "kind", "topic", "partition", "offset", "error"}

func jobFlags(c *cobra.Command, req *ops.JobRequest) {
	stateFlag(c, &req.States)
	recordFilterFlags(c, req)
	nameFlag(c, &req.Error, "error", "only jobs whose last error contains this `text`")
}

// recordFilterFlags adds the filters that depend only on a job's record.
func recordFilterFlags(c *cobra.Command, req *ops.JobRequest) {
	fieldFlag(c, &req.Kind, "kind", "only jobs of this `kind`")
	idFlag(c, &req.ID, "only jobs with this `id`")
	c.Flags().Func("key", "only jobs with this `key`, as a listing shows it", func(s string) (err error) {
		if req.Key != nil {
			return errGivenTwice
		}
		req.Key, err = parseFieldFlag(s)
		return err
	})
	nameFlag(c, &req.Topic, "topic", "only jobs of the topic with this `name`")
	completeTopics(c)
	numberFlag(c, &req.Partition, "partition", 0, "only jobs of the partition with this `number`")
	numberFlag(c, &req.Offset, "offset", 0, "only jobs at this `offset`")
}

func stateFlag(c *cobra.Command, states *[]stream.JobState) {
	var names []string
	for state := stream.JobReady; state <= stream.JobFinished; state++ {
		names = append(names, state.String())
	}
	choices := strings.Join(names, ", ")
	c.Flags().Func("state", "only jobs in one of these `states`: "+choices, func(s string) error {
		for name := range strings.SplitSeq(strings.ToLower(s), ",") {
			var state stream.JobState
			if state.UnmarshalText([]byte(name)) != nil {
				return errors.New("want some of " + choices)
			}
			*states = append(*states, state)
		}
		return nil
	})
	_ = c.RegisterFlagCompletionFunc("state", cobra.FixedCompletions(names, cobra.ShellCompDirectiveNoFileComp))
}

// idFlag adds --id.
func idFlag(c *cobra.Command, id *ops.Text, usage string) { fieldFlag(c, id, "id", usage) }

// fieldFlag adds a flag for a text that is not empty, in the form of fieldCell.
func fieldFlag(c *cobra.Command, text *ops.Text, name, usage string) {
	c.Flags().Func(name, usage, func(s string) error {
		if *text != "" {
			return errGivenTwice
		}
		field, err := parseFieldFlag(s)
		if err == nil && len(field) == 0 {
			err = errEmptyFlag
		}
		*text = ops.Text(field)
		return err
	})
}

// parseFieldFlag parses a key or an id that is written as in a line of consume. It refuses an empty or null value, which would select
// all jobs.
func parseFieldFlag(s string) ([]byte, error) {
	switch s {
	case "":
		return nil, errEmptyFlag
	case nullField:
		return nil, errors.New("it is null")
	}
	return parseField([]byte(s)), nil
}

func queuesPause(a *app) *cobra.Command {
	return pauseCommand(a, "pause", true, `Start no further job of a queue until it is resumed

Jobs in work finish. The pause lasts over restarts.`)
}

func queuesResume(a *app) *cobra.Command {
	return pauseCommand(a, "resume", false, "End the pause of a queue")
}

func pauseCommand(a *app, verb string, paused bool, help string) *cobra.Command {
	req := ops.QueuePause{Paused: paused}
	c := dirCommand(verb, help, "runnel queues "+verb+" ./data --group mail", func(dir string) error {
		return run(a, dir, ops.PauseQueue, req, func(r ops.QueuePause) error {
			return a.out.result(r, "queue %s %sd", r.Group, verb)
		})
	})
	workQueues.flag(c, &req.Group, true)
	return c
}
