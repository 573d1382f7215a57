package main

import (
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(queuesCommand) }

func queuesCommand(a *app) *cobra.Command {
	return family("queues", "List and explain queues, show and redrive their dead letters",
		queuesList(a), groupsExplain(a, workQueues), queuesDeadLetters(a), queuesRedrive(a), groupsDelete(a, workQueues))
}

func queuesList(a *app) *cobra.Command {
	var req ops.GroupRequest
	c := dirCommand("list", "List queues, and count the records that they have not accepted",
		"runnel queues ./data",
		func(dir string) error {
			table := a.out.table("QUEUE", "OPEN", "READY", "IN-WORK", "WAITING", "DEAD", "OLDEST", "TOPICS")
			return list(a, dir, ops.ListQueues, req, "queues", func(q ops.Queue) error {
				return table.row(q, q.Group, q.Open, q.Ready, q.InWork, q.Waiting, q.Dead, formatAge(q.OldestMillis),
					strings.Join(q.Topics, ","))
			})
		})
	c.Aliases = []string{"describe"}
	workQueues.flag(c, &req.Group, false)
	return c
}

func queuesDeadLetters(a *app) *cobra.Command {
	type deadJSON struct {
		jsonRecord
		Attempts int    `json:"attempts"`
		FailedAt string `json:"failed_at"`
		Reason   string `json:"reason"`
	}
	var req ops.DeadRequest
	c := dirCommand("dead-letters", "Show the records that a queue has given up, and why",
		`runnel queues dead-letters ./data --group mail
runnel queues dead-letters ./data --group mail --reason timeout --json`,
		func(dir string) error {
			return list(a, dir, ops.DeadLetters, req, "dead letters", func(d ops.DeadLetter) error {
				r, at := &d.Record, formatTime(time.UnixMilli(d.Time))
				if err := a.out.result(deadJSON{toJSON(d.Topic, r), d.Attempts, at, d.Reason},
					"%s-%d offset %d, attempt %d at %s: %s", d.Topic, r.Partition, r.Offset, d.Attempts, at, d.Reason,
				); err != nil {
					return err
				}
				return a.out.textf("    %s", appendField(nil, r.Value, ""))
			})
		})
	c.Aliases = []string{"dead"}
	deadFlags(c, &req)
	return c
}

func queuesRedrive(a *app) *cobra.Command {
	var req ops.DeadRequest
	c := dirCommand("redrive", `Have dead records delivered again

'runnel queues dead-letters' with the same flags shows which records these are.`,
		`runnel queues redrive ./data --group mail
runnel queues redrive ./data --group mail --topic orders --partition 0 --offset 17`,
		func(dir string) error {
			return run(a, dir, ops.Redrive, req, func(r ops.Redriven) error {
				return a.out.result(r, "%s redriven in queue %s", english.Plural(r.Records, "record", ""), r.Group)
			})
		})
	deadFlags(c, &req)
	return c
}

func deadFlags(c *cobra.Command, req *ops.DeadRequest) {
	workQueues.flag(c, &req.Group, true)
	nameFlag(c, &req.Topic, "topic", "only records of the topic with this `name`")
	completeTopics(c)
	numberFlag(c, &req.Partition, "partition", 0, "only records of the partition with this `number`")
	numberFlag(c, &req.Offset, "offset", 0, "only records at this `offset`")
	nameFlag(c, &req.Reason, "reason", "only records whose last error contains this `text`")
}
