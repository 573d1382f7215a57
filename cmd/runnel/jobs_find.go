package main

import (
	"cmp"
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

func queuesFind(a *app) *cobra.Command {
	var req ops.FindRequest
	timeout := 20 * time.Second
	c := dirCommand("find", `Find jobs in all queues and states by their id, its beginning, or their key

The jobs with exactly that id come first, and at once. For the others it reads all jobs, until --timeout.`,
		"runnel queues find ./data --text order-17",
		func(dir string) error {
			return a.withTarget(dir, ops.FindJobs.Access, func(t *ops.Target) error {
				ctx, cancel := context.WithTimeout(a.ctx, timeout)
				defer cancel()
				noteRows(ctx, a, t, req)
				table := newFoundTable(a.out)
				err := ops.FindJobs.Run(ctx, t, req, table.print)
				switch {
				case err != nil && ctx.Err() == context.DeadlineExceeded:
					a.out.Notef("the search has ended after %v, and there may be more; raise --timeout", timeout)
					return nil
				case err == nil && table.jobs == 0 && !a.out.json:
					a.out.Notef("no jobs")
				}
				return err
			})
		})
	fieldFlag(c, &req.Text, "text", "an id, the beginning of one, or a key, as `text`")
	durationFlag(c, &timeout, "timeout", "end the search after this `duration` (default 20s)")
	require(c, "text")
	return c
}

// noteRows sends a note for each matching job that is still in an outbox of the running program. Such a job has no place and no state,
// so it cannot be a row of the results.
func noteRows(ctx context.Context, a *app, t *ops.Target, req ops.FindRequest) {
	err := ops.FindRows.Run(ctx, t, req, func(r ops.FoundRow) error {
		id := idCell(ops.Text(r.Record.Header(stream.HeaderJobID)))
		a.out.Notef("job %s is still row %d of outbox %s: %s", id, r.Row, r.Outbox, cmp.Or(r.Failure, "it waits to be sent"))
		return nil
	})
	if err != nil && req.Text != "" {
		a.out.Notef("%v", err)
	}
}

// foundTable prints jobs of several queues.
type foundTable struct {
	*table
	jobs int
}

func newFoundTable(out *output) *foundTable {
	return &foundTable{table: out.table("QUEUE", "ID", "KIND", "KEY", "STATUS", "ENQUEUED", "TOPIC", "PARTITION", "OFFSET", "LAST-ERROR")}
}

func (t *foundTable) print(j ops.FoundJob) error {
	t.jobs++
	whole := jobToJSON(&j.Job)
	whole.Group = j.Group
	r := &j.Record
	return t.row(whole, j.Group, idCell(j.ID), fieldCell(j.Kind()), fieldCell(r.Key), j.Word(), timeCell(r.Timestamp),
		j.Topic, r.Partition, r.Offset, j.LastError)
}

// timeCell formats a time in ms since 1970 for a table. A missing time gives an empty cell.
func timeCell(ms int64) string {
	if ms <= 0 {
		return ""
	}
	return formatMillis(ms)
}
