package main

import (
	"time"
	_ "time/tzdata" // the image has no zone files

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(schedulesCommand) }

func schedulesCommand(a *app) *cobra.Command {
	return family("schedules", "List recurring jobs with their next tick", schedulesList(a))
}

func schedulesList(a *app) *cobra.Command {
	var filter string
	c := dirCommand("list", `List recurring jobs with their next tick

Times are in UTC. A job of cron.Run has no scheduler, and its last tick is not shown.`,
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

func formatTick(millis int64) string { return time.UnixMilli(millis).UTC().Format(time.RFC3339) }
