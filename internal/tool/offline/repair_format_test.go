package offline

import (
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A repair keeps format 3, also if it is interrupted, or finds a journal or no RUNNEL. (F18)
func TestRepairKeepsTheFormat(t *testing.T) {
	for _, before := range []string{"closed", "crashed", "RUNNEL is lost"} {
		d := withLogs(t, "a b c")
		var crashed disk
		d.engine(func(e *stream.Engine) {
			internals.Broker(e).Injection.Store().RaiseFormat()
			crashed = disk{d.Crash(), t}
		})
		runnel := d.read("data/RUNNEL")
		switch before {
		case "crashed":
			d = crashed
			kit.Check(t, datadir.Dir{FS: d.Sim, Path: "data"}.SetJournal(1))
		case "RUNNEL is lost":
			kit.Check(t, d.Remove("data/RUNNEL"))
		}
		d.zero("data/topics/t-0/00000000000000000000.log", 1)

		check := func(d disk) {
			d.repair()
			text := d.read("data/RUNNEL")
			kit.Eq(t, before+": format 3", datadir.IsRaised(string(text)), true)
			if before != "RUNNEL is lost" {
				kit.Eq(t, before+": RUNNEL", text, runnel)
			}
		}
		d.interrupt(func(d disk) error { _, err := d.tryRepair(d.Sim); return err }, check)
		check(d)
	}
}
