package main

import (
	"cmp"
	"time"
	_ "time/tzdata" // the image has no zone files

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(schedulesCommand) }

func schedulesCommand(a *app) *cobra.Command {
	return a.acceptServers(family("schedules", "List recurring jobs, show how they ended, and run them now",
		schedulesList(a), schedulesJobs(a), schedulesRunNow(a)))
}

func schedulesList(a *app) *cobra.Command {
	var filter string
	c := dirCommand("list", `List recurring jobs with their next tick

Times are in UTC. A job of cron.Run has no scheduler.`,
		"runnel schedules ./data\nrunnel schedules ./data --filter tenant-17",
		func(dir string) error {
			table := a.out.table("NAME", "SCHEDULER", "SCHEDULE", "ZONE", "TOPIC", "LAST", "NEXT", "PROBLEM")
			req := ops.SchedulesRequest{Filter: ops.Text(filter)}
			return list(a, dir, ops.ListSchedules, req, "recurring jobs", func(s ops.Schedule) error {
				return table.row(s, s.Name, s.Scheduler, string(s.Schedule), s.Zone, s.Topic,
					optional(s.Last, formatTick), optional(s.Next, formatTick), string(s.Problem))
			})
		})
	c.Flags().StringVar(&filter, "filter", "", "only jobs whose name contains this `text`, in any case")
	return c
}

func schedulesJobs(a *app) *cobra.Command {
	var req ops.OneSchedule
	c := dirCommand("jobs", `List the last ten jobs of a schedule, the newest first

A queue knows finished jobs for its KeepFinished. The jobs of cron.Run are found only if their key is the schedule's name.`,
		"runnel schedules jobs ./data --name nightly-report",
		func(dir string) error {
			table := newFoundTable(a.out)
			return run(a, dir, ops.ShowSchedule, req, func(s ops.ScheduleDetails) (err error) {
				if len(s.Jobs) == 0 && !a.out.json {
					a.out.Notef("no jobs")
				}
				for _, job := range s.Jobs {
					err = cmp.Or(err, table.print(job))
				}
				return err
			})
		})
	oneScheduleFlags(c, &req)
	return c
}

func schedulesRunNow(a *app) *cobra.Command {
	var req ops.OneSchedule
	var dryRun bool
	c := dirCommand("run-now", `Enqueue a job of a schedule now, beside its ticks

It fails if a queue would drop the job as a duplicate, or if the schedule has SkipIfOpen and one of its jobs is open.
cron.Run stores no record, so for its jobs this copies the last one that 'runnel schedules jobs' lists.`,
		"runnel schedules run-now ./data --name nightly-report",
		func(dir string) error {
			op := ops.RunSchedule
			if dryRun {
				op = ops.PlanRunSchedule
			}
			return explainRefusal(run(a, dir, op, req, func(r ops.ScheduleRun) error {
				return a.printEffects(r, "schedule "+idCell(r.Name), "a job is enqueued", r.Executed, r.Effects)
			}))
		})
	oneScheduleFlags(c, &req)
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only say what would happen")
	return c
}

func oneScheduleFlags(c *cobra.Command, req *ops.OneSchedule) {
	fieldFlag(c, &req.Name, "name", "the recurring job's `name`")
	nameFlag(c, &req.Scheduler, "scheduler", "the `name` of its scheduler, if several have such a job")
	require(c, "name")
}

func formatTick(millis int64) string { return time.UnixMilli(millis).UTC().Format(time.RFC3339) }
