package pages

import (
	"strings"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

type schedulesScreen struct {
	frame
	Filter string
	Rows   []scheduleRow
	Pager  *pager
}

type scheduleRow struct {
	ops.Schedule
	Address string
	Until   string // the next tick, such as "in 3 minutes"
}

func (v *visit) showSchedules() error {
	o, err := v.loadOverview()
	if err != nil {
		return err
	}
	s := &schedulesScreen{Title: "Schedules", Section: "schedules", Filter: v.typed("filter")}
	window := v.window("page")
	if v.invalid != nil {
		return v.invalid
	}
	if o.LogsOnly {
		return v.renderLive("schedules", s)
	}

	matches := 0
	request := ops.SchedulesRequest{Filter: ops.Text(strings.TrimSpace(v.name("filter")))}
	err = ops.ListSchedules.Run(v.ctx(), v.target, request, func(schedule ops.Schedule) error {
		if matches >= window.First && len(s.Rows) < window.Count {
			row := scheduleRow{Schedule: schedule, Address: scheduleAddress(&schedule)}
			if schedule.Next != nil {
				row.Until = notation.FormatRelative(*schedule.Next, o.Now)
			}
			s.Rows = append(s.Rows, row)
		}
		matches++
		return nil
	})
	if err := v.tolerate(err); err != nil {
		return err
	}
	s.Pager = v.pagerOf("page", matches)
	return v.renderLive("schedules", s)
}
