package vfs

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Asleep sees the time by which the kernel's boot clock leads. A time namespace stands in for a night's sleep.
func TestAsleep(t *testing.T) {
	const child = "RUNNEL_PRINT_ASLEEP"
	if os.Getenv(child) != "" {
		fmt.Println(int64(Asleep()))
		return
	}
	kit.LongOnly(t, "needs root for a time namespace")
	if out, err := exec.Command("unshare", "--time", "--fork", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create a time namespace: %v: %s", err, out)
	}
	cmd := exec.Command("unshare", "--time", "--fork", "--boottime=28800", os.Args[0], "-test.run=^TestAsleep$")
	cmd.Env = append(os.Environ(), child+"=1")
	var after time.Duration
	kit.Must(fmt.Sscan(string(kit.Must(cmd.Output())(t)), &after))(t)
	kit.Eq(t, "time asleep", (after - Asleep()).Round(time.Minute), 8*time.Hour)
}
