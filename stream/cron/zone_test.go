package cron_test

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// A program whose TZ names a zone probably means that zone, and is told once that its jobs tick in UTC.
func TestJobWithoutLocationWarnsOfTZ(t *testing.T) {
	weekly, inUTC, often, paced := nightly, nightly, nightly, nightly
	weekly.Name, weekly.Schedule = "weekly", "0 * * * MON"
	inUTC.Location = time.UTC
	often.Name, often.Schedule = "often", "*/5 * * * *"
	paced.Name, paced.Schedule = "paced", "@every 24h"
	for name, test := range map[string]struct {
		tz       string
		jobs     []cron.Job
		warnings int
	}{
		"two jobs":               {"America/Chicago", []cron.Job{nightly, weekly}, 1},
		"each hour of one day":   {":America/Chicago", []cron.Job{weekly}, 1},
		"UTC by choice":          {"America/Chicago", []cron.Job{inUTC}, 0},
		"the same in every zone": {"America/Chicago", []cron.Job{hourly, often, paced}, 0},
		"TZ is UTC":              {"Etc/UTC", []cron.Job{nightly}, 0},
		"no TZ":                  {"", []cron.Job{nightly}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			_ = time.Local.String() // it must be loaded before TZ changes
			t.Setenv("TZ", test.tz)
			withBoth(t, func(r *rig, start func(...cron.Job) func()) {
				for range 2 {
					start(test.jobs...)()
					kit.Eq(r.t, "warnings", len(r.takeLines("ticks in UTC")), test.warnings)
				}
			})
		})
	}
}

// Go makes time.Local UTC if it cannot load the zone of TZ. That happens once for a process, so the test starts another.
func TestLocalZoneThatIsNotLoaded(t *testing.T) {
	const missing = "Nowhere/Missing"
	if runtime.GOOS == "windows" {
		t.Skip("Windows ignores TZ")
	}
	if os.Getenv("TZ") != missing {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "TZ="+missing)
		if output, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
		return
	}
	local := nightly
	local.Location = time.Local
	withRig(t, func(r *rig) {
		kit.Says(r.t, (&cron.Config{Jobs: []cron.Job{local}}).Validate(), stream.ErrInvalidConfig, "time/tzdata")
		kit.Says(r.t, r.open().Set(r.t.Context(), local), stream.ErrInvalidConfig, "time/tzdata")
	})
	kit.Must(cron.Parse(nightly.Schedule, time.UTC))(t)
	kit.Must(cron.Parse("@every 1h", time.Local))(t)
	t.Setenv("TZ", "UTC")
	kit.Must(cron.Parse(nightly.Schedule, time.Local))(t)
}
