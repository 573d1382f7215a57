package cron

import (
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// maxWarnedSchedules bounds the lines of one call of warnOfJobs, and the work for them.
const maxWarnedSchedules = 20

// jobGroup is the jobs that share a warning.
type jobGroup struct {
	first Job
	count int
}

func (g *jobGroup) add(job Job) {
	if g.count == 0 {
		g.first = job
	}
	g.count++
}

func (g *jobGroup) warn(logger *slog.Logger, message string, args ...any) {
	logger.With("job", kafka.Printable(g.first.Name), "jobs", g.count).Warn(message, args...)
}

// warnOfJobs logs the settings of valid jobs that probably do not do what they seem to. Jobs with the same schedule and
// zone share a line, which names the first of them.
func warnOfJobs(logger *slog.Logger, jobs iter.Seq[Job], now int64) {
	type key struct{ schedule, zone string }
	var (
		withID       jobGroup
		withDeadline jobGroup
		bySchedule   = map[key]*jobGroup{}
		inOrder      []*jobGroup
	)
	for job := range jobs {
		if slices.ContainsFunc(job.Headers, isJobID) && !slices.ContainsFunc(job.Headers, isReplace) {
			withID.add(job)
		}
		if slices.ContainsFunc(job.Headers, isDeadline) {
			withDeadline.add(job)
		}
		k := key{job.Schedule, zoneName(job.Location)}
		if bySchedule[k] == nil {
			bySchedule[k] = &jobGroup{}
			inOrder = append(inOrder, bySchedule[k])
		}
		bySchedule[k].add(job)
	}
	if withID.count > 0 {
		withID.warn(logger, "cron: all ticks have the same JobID, so a queue drops them during its DedupWindow; "+
			"SkipIfOpen does not")
	}
	if withDeadline.count > 0 {
		withDeadline.warn(logger, "cron: all ticks have the same NotAfter, so a queue cancels every tick after that time; "+
			"MaxLateness and cron.Tick count from each tick")
	}
	warnOfSchedules(logger, inOrder, now)
}

func warnOfSchedules(logger *slog.Logger, groups []*jobGroup, now int64) {
	warned := 0
	for _, g := range groups {
		differences := crontabDifferences(g.first.Schedule, g.first.Location, now)
		if len(differences) == 0 {
			continue
		}
		if warned == maxWarnedSchedules {
			logger.Warn("cron: a crontab reads further schedules differently; correct those above to see them")
			return
		}
		warned++
		for _, d := range differences {
			g.warn(logger, "cron: a crontab reads the schedule differently", "schedule", g.first.Schedule,
				"zone", zoneName(g.first.Location), "reading", d.reading, "advice", d.advice, "to_keep_the_ticks", d.keep)
		}
	}
}

// zoneWarning tells a program once that its jobs do not follow TZ. The zero value has not warned yet.
type zoneWarning struct{ once sync.Once }

// check warns if TZ names a zone, and some of the valid jobs would tick at other times there but have no Location.
func (w *zoneWarning) check(logger *slog.Logger, jobs []Job) {
	zone := client.ZoneOfEnvironment()
	if zone == "" {
		return
	}
	var inUTC jobGroup
	for _, job := range jobs {
		if job.Location == nil && namesHoursOrDays(job.Schedule) {
			inUTC.add(job)
		}
	}
	if inUTC.count > 0 {
		w.once.Do(func() {
			inUTC.warn(logger, "cron: a job without a Location ticks in UTC, and not in the zone of TZ; set its Location to that zone, "+
				"or to time.UTC", "tz", kafka.Printable(zone))
		})
	}
}

// namesHoursOrDays reports whether a valid schedule sets more than a pace.
func namesHoursOrDays(schedule string) bool {
	words := strings.Fields(strings.ToLower(schedule))
	if len(words) == 1 {
		words = strings.Fields(shorthands[words[0]])
	}
	return words[0] != "@every" && slices.ContainsFunc(words[1:], func(word string) bool { return !isWildcard(word) })
}

// loggerOrDefault is for the functions whose parameter hides package client.
func loggerOrDefault(logger *slog.Logger) *slog.Logger { return client.LoggerOrDefault(logger) }
