package ops

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// ListSchedules lists the stored recurring jobs. It reads committed records, and so needs the metadata.
var ListSchedules = defineOnBackend("schedules.list", ReadAll, listSchedules)

// SchedulesRequest selects recurring jobs.
type SchedulesRequest struct {
	Filter Text `json:"filter,omitzero"` // a part of the name, in any case
}

// Schedule describes a recurring job; see cron.Status. It has no key, value or headers, which the page may have to hide.
type Schedule struct {
	Name      Text   `json:"name"`
	Scheduler string `json:"scheduler"` // "": a job of cron.Run
	Schedule  Text   `json:"schedule"`
	Zone      Text   `json:"zone"`
	Topic     Text   `json:"topic"`
	Next      *int64 `json:"next_ms"` // since 1970; nil: Problem says why there is none
	Last      *int64 `json:"last_ms"` // since 1970; nil: there is none, or it is not known
	Problem   Text   `json:"problem,omitzero"`
}

// overdueAfter is how late a tick has to be to count as a problem. A scheduler reads the clock once a minute.
const overdueAfter = 2 * time.Minute

func listSchedules(ctx context.Context, b backendClient, req SchedulesRequest, out Out[Schedule]) error {
	filter := strings.ToLower(string(req.Filter))
	now := b.now()
	var producers map[string]stream.ProducerMetrics
	seesProducers := b.engine != nil && out.inProgram()
	if seesProducers {
		producers = b.engine.Metrics().Producers
	}
	ticks := newRunTicks(ctx, b, out)
	var unreadable error
	for status, err := range cron.List(ctx, b.client) {
		if err != nil {
			unreadable = errors.Join(unreadable, err)
			continue
		}
		if !strings.Contains(strings.ToLower(status.Name), filter) {
			continue
		}
		s := scheduleOf(ticks.addTo(status))
		// cron.Run keeps a producer open for each job, and only an open producer reports buffer memory.
		isOpen := producers[runProducer(status)].BufferMemory > 0
		switch {
		case status.Err != nil:
			s.Problem = Text(status.Err.Error())
		case status.Scheduler == "" && seesProducers && !isOpen:
			s.Next, s.Problem = nil, "not running"
		case status.Scheduler != "" && now.Sub(status.Next) > overdueAfter:
			s.Problem = "overdue"
		}
		if err := out.Send(s); err != nil {
			return err
		}
	}
	return unreadable
}

func scheduleOf(status cron.Status) Schedule {
	s := Schedule{
		Name: Text(status.Name), Scheduler: status.Scheduler, Schedule: Text(status.Schedule), Topic: Text(status.Topic),
	}
	if status.Err == nil {
		s.Zone = Text(status.Location.String())
		s.Next = new(status.Next.UnixMilli())
	}
	if !status.Last.IsZero() {
		s.Last = new(status.Last.UnixMilli())
	}
	return s
}
