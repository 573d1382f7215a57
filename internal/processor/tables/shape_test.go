package tables

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Go makes time.Local UTC if it cannot load the zone of TZ. That happens once for a process, so the test starts another.
func TestWindowInALocalZoneThatIsNotLoaded(t *testing.T) {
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
	days := Window{Name: "days", Size: 24 * time.Hour, Location: time.Local}
	kit.Says(t, days.Validate(), kafka.ErrInvalidConfig, "time/tzdata")
	days.Location = time.UTC
	kit.Check(t, days.Validate())
}
