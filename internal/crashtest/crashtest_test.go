package crashtest

import (
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	cuts       = testkit.SizeFlag("cuts", 4000, 150_000, "simulated stops of the log alone")
	engineCuts = testkit.SizeFlag("enginecuts", 200, 20_000, "simulated stops of the whole engine")
	kills      = testkit.SizeFlag("kills", 4, 300, "kills -9 of a child process")
	bankKills  = testkit.SizeFlag("bankkills", 4, 100, "kills -9 of a child process that moves money")
	mutations  = testkit.SizeFlag("mutations", 40, 2000, "damaged directories of the whole engine")
	hints      = testkit.SizeFlag("hints", 500, 50_000, "damaged index files and snapshots of a log alone")
	images     = flag.String("images", "", "directory for images of failures; default: the system's")
	replay     = flag.String("replay", "", "image file of a failure that TestReplay checks again")
)

// These make this binary the child of a kill loop: seed, round and directory.
const (
	killChildEnv = "RUNNEL_CRASHTEST_CHILD"
	bankChildEnv = "RUNNEL_BANK_CHILD"
)

func TestMain(m *testing.M) {
	if env := os.Getenv(killChildEnv); env != "" {
		beKilled(env, RunKillChild)
	}
	if env := os.Getenv(bankChildEnv); env != "" {
		beKilled(env, RunBankChild)
	}
	// Campaigns allocate little at a time from ever new stacks: the heap profile's table of these grows without end, and
	// every collection walks it. With a heap of a few MB there would be a hundred of them a second.
	runtime.MemProfileRate = 0
	debug.SetGCPercent(800)
	goleak.VerifyTestMain(m)
}

// beKilled does not return. The child ends by itself only if its parent is gone.
func beKilled(env string, run func(dir string, seed uint64, round int, out io.Writer) error) {
	go func() {
		io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	f := strings.SplitN(env, " ", 3)
	seed, _ := strconv.ParseUint(f[0], 10, 64)
	round, _ := strconv.Atoi(f[1])
	run(f[2], seed, round, os.Stdout)
	select {}
}

// A1, A3 to A5, C1, E3: what was acknowledged is there after kill -9 at any moment, on a real disk.
func TestKill(t *testing.T) {
	l := KillLoop{Dir: killDir(t), Seed: testkit.Seed(t), Kills: *kills}
	l.Child = func(round int) *exec.Cmd { return killedCommand(t, killChildEnv, l.Seed, round, l.Dir) }
	begin := time.Now()
	s, err := l.Run()
	t.Logf("%+v, %.1f kills/s", s, float64(s.Kills)/time.Since(begin).Seconds())
	if err != nil {
		t.Fatal(err)
	}
}

// D1, D5, E5: money that is moved between accounts in transactions is neither lost nor made by kill -9 at any moment,
// and every transfer is made once.
func TestBankKill(t *testing.T) {
	l := BankLoop{Dir: killDir(t), Seed: testkit.Seed(t), Kills: *bankKills}
	l.Child = func(round int) *exec.Cmd { return killedCommand(t, bankChildEnv, l.Seed, round, l.Dir) }
	begin := time.Now()
	s, err := l.Run()
	t.Logf("%+v, %.1f kills/s", s, float64(s.Kills)/time.Since(begin).Seconds())
	if err != nil {
		t.Fatal(err)
	}
}

// killDir is where an engine can be killed. It stays if the test fails, to be looked at.
func killDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "runnel-kill-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if !t.Failed() {
			os.RemoveAll(dir)
		}
	})
	return filepath.Join(dir, "data")
}

// killedCommand runs this binary as a child.
func killedCommand(t *testing.T, env string, seed uint64, round int, dir string) *exec.Cmd {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%d %d %s", env, seed, round, dir))
	cmd.Stderr = os.Stderr
	return cmd
}

// A1 to A7, C1, C2: whatever the log has acknowledged is there after a kill or a loss of power at any operation.
func TestLogSurvivesEveryCut(t *testing.T) {
	c := LogCampaign{Seed: testkit.Seed(t), Cuts: *cuts, Images: *images}
	begin := time.Now()
	s, err := c.Run()
	t.Logf("%+v, %.0f cuts/s", s, float64(s.Cuts)/time.Since(begin).Seconds())
	if err != nil {
		t.Fatal(err)
	}
}

// A1 to A7, A9, A10, C1, E3: whatever the engine has acknowledged, topics, records, offsets and sequences, is there
// after a kill or a loss of power at any operation.
func TestEngineSurvivesEveryCut(t *testing.T) {
	c := EngineCampaign{Seed: testkit.Seed(t), Cuts: *engineCuts, Images: *images}
	begin := time.Now()
	s, err := c.Run()
	t.Logf("%+v, %.0f cuts/s", s, float64(s.Cuts)/time.Since(begin).Seconds())
	if err != nil {
		t.Fatal(err)
	}
}

// A failure's image fails again.
func TestReplay(t *testing.T) {
	if *replay == "" {
		t.Skip("no -replay")
	}
	b, err := os.ReadFile(*replay)
	if err != nil {
		t.Fatal(err)
	}
	if err := Replay(b); err != nil {
		t.Fatal(err)
	}
}
