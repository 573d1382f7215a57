package cron_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// takeLines returns the logged lines that have a text, and forgets all lines.
func (r *rig) takeLines(text string) (lines []string) {
	for line := range strings.Lines(r.log.String()) {
		if strings.Contains(line, text) {
			lines = append(lines, line)
		}
	}
	r.log.Reset()
	return lines
}

// A program that sets the same jobs at each start is warned at each start, once.
func TestEachStartWarns(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		odd := cron.Job{Name: "odd", Schedule: "0 0 */2 * MON", Topic: "jobs", Headers: []stream.Header{stream.JobID("odd")}}
		for range 2 {
			start(odd, nightly)()
			kit.Contains(r.t, r.log.String(), `job=odd jobs=1 schedule="0 0 */2 * MON"`)
			kit.Contains(r.t, r.log.String(), "the same JobID")
			kit.Eq(r.t, "warnings", len(r.takeLines("WARN")), 2)
		}
	})
}

func TestWarningsOfManyJobsAreFew(t *testing.T) {
	withRig(t, func(r *rig) {
		jobs := tenants(600)
		for i := range jobs {
			jobs[i].Schedule = fmt.Sprint(i%60, " 0 */2 * MON")
		}
		r.open(jobs...)
		kit.Contains(r.t, r.log.String(), "job=report/19 jobs=10")
		kit.Contains(r.t, r.log.String(), "further schedules")
		kit.Eq(r.t, "warnings", len(r.takeLines("WARN")), 21)
	})
}

// A record with Replace is never a duplicate, so its id drops no tick.
func TestIDWithReplaceGivesNoWarning(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		replacing := hourly
		replacing.Headers = []stream.Header{stream.JobID("hourly"), stream.Replace(0)}
		start(replacing)()
		kit.Eq(r.t, "warnings", len(r.takeLines("WARN")), 0)
	})
}

func TestFixedDeadlineGivesAWarning(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		expiring := hourly
		expiring.Headers = []stream.Header{stream.NotAfter(time.Now().Add(90 * time.Minute))}
		start(expiring, nightly)()
		kit.Contains(r.t, r.log.String(), "the same NotAfter", "jobs=1")
		kit.Eq(r.t, "warnings", len(r.takeLines("WARN")), 1)
	})
}
