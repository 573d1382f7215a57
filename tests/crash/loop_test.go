package crash

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Acknowledged data survives kill -9 at any moment, on a real disk. (A1, A3 to A5, C1, E3)
func TestKill(t *testing.T) {
	runKills(t, killChildEnv, kills(), killDir(t))
}

// Transactional transfers keep the total and are applied exactly once, with kill -9 at any moment. (D1, D5, E5)
func TestBankKill(t *testing.T) {
	runKills(t, bankChildEnv, bankKills(), killDir(t))
}

func runKills(t *testing.T, env string, rounds int, dir string) {
	begin := time.Now()
	s, err := newLoop(t, env, kit.Seed(t), rounds).Kill(dir)
	t.Logf("%+v, %.1f kills/s", s, float64(s.Rounds)/time.Since(begin).Seconds())
	kit.Check(t, err)
	wantJournals(t, s)
}

// wantJournals checks that a loop has exercised the journal, if it was long enough for that to be certain.
func wantJournals(t *testing.T, s LoopStats) {
	if s.Rounds-s.Early >= 20 && s.Journals == 0 {
		t.Error("J1: no crash has left a journal")
	}
}

// killDir returns a directory for a kill loop. It is kept for inspection if the test fails.
func killDir(t *testing.T) string {
	dir := kit.Must(os.MkdirTemp("", "runnel-kill-"))(t)
	t.Cleanup(func() {
		if !t.Failed() {
			os.RemoveAll(dir)
		}
	})
	return filepath.Join(dir, "data")
}

// newLoop returns a loop that runs this binary, with args, as the child that env selects.
func newLoop(t *testing.T, env string, seed uint64, rounds int, args ...string) Loop {
	self := kit.Must(os.Executable())(t)
	return Loop{Seed: seed, Rounds: rounds, Bank: env == bankChildEnv, Child: func(dir string, round int) *exec.Cmd {
		cmd := exec.Command(self, args...)
		cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%d %d %s", env, seed, round, dir))
		cmd.Stderr = os.Stderr
		return cmd
	}}
}

// runAsChild runs this process as a child. It does not return.
func runAsChild(env string, work ChildWorkload) {
	f := strings.SplitN(env, " ", 3)
	seed, _ := strconv.ParseUint(f[0], 10, 64)
	round, _ := strconv.Atoi(f[1])
	RunChild(work, f[2], seed, round, os.Stdin, os.Stdout)
	os.Exit(1)
}
