//go:build linux

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// madeUpSteps stands for gate.sh and long.sh. A test appends the steps that do more than pass.
const madeUpSteps = `
for name in test alltests short vet staticcheck machine crash crash_race sabotage race long fuzz trial; do
  eval "step_$name() { :; }"
done
`

// newGate returns a project with the gate's own scripts, and with a last commit that changes the processor.
func newGate(t *testing.T, steps string) project {
	p := newProject(t)
	t.Setenv("BASE", "")
	for _, script := range []string{".ci/run", ".ci/steps/choice.sh"} {
		p.write(script, readFile(t, script))
	}
	kit.Check(t, os.Chmod(filepath.Join(p.dir, ".ci/run"), 0o755))
	p.write(".ci/steps/gate.sh", "")
	p.write(".ci/steps/long.sh", madeUpSteps+steps)
	for top := range strings.FieldsSeq("log index txn group internal stream cmd examples bench") {
		p.write(top+"/x/x_test.go", "")
	}
	p.commit()
	p.write("internal/processor/loop.go", "")
	p.commit()
	return p
}

// gate runs the gate, and returns its output with single spaces, and whether it has passed.
func (p project) gate(args ...string) (output string, hasPassed bool) {
	cmd := exec.CommandContext(p.t.Context(), ".ci/run", args...)
	cmd.Dir = p.dir
	out, err := cmd.CombinedOutput()
	p.t.Logf("%s", out)
	return strings.Join(strings.Fields(string(out)), " "), err == nil
}

func (p project) wantSteps(want string) {
	p.t.Helper()
	got := strings.Join(strings.Fields(run(p.t, p.dir, ".ci/run", "-l")), " ")
	kit.Eq(p.t, "steps", got, strings.TrimSpace("test alltests short vet staticcheck "+want))
}

const processorSteps = "crash race:stream/state long:stream/state race:stream/streamtest long:stream/streamtest " +
	"crash_race sabotage trial:processors trial:streams"

// The changed packages alone choose the steps, whether they are committed, edited, new or moved away.
func TestGateFollowsTheChange(t *testing.T) {
	p := newGate(t, "")
	p.wantSteps(processorSteps)

	p.write("docs/README.md", "")
	p.write("internal/processor/README.md", "")
	p.commit()
	p.wantSteps("")
	t.Setenv("BASE", "HEAD~2")
	p.wantSteps(processorSteps)

	t.Setenv("BASE", "HEAD")
	p.write("examples/x/testdata/program/main.go", "")
	p.wantSteps("race:examples/x")
	p.commit()
	p.git("mv", "internal/processor/loop.go", "docs/loop.txt")
	p.write("internal/processor/doc.go", "")
	p.wantSteps(processorSteps)

	t.Setenv("BASE", "misspelt")
	kit.Eq(t, "steps without a base", run(t, p.dir, ".ci/run", "-l"), run(t, p.dir, ".ci/run", "-l", "-all"))
}

// On a branch, all its commits count, even if it has no upstream.
func TestGateSeesAWholeBranch(t *testing.T) {
	p := newGate(t, "")
	p.git("switch", "--create", "work")
	for _, file := range []string{"examples/x/x.go", "README.md"} {
		p.write(file, "")
		p.commit()
	}
	p.wantSteps("race:examples/x")
	p.wantRefusal("there is no step 'short vet'", ".ci/run", "short vet")
}

// A step fails at its first error, and that fails the gate without stopping the other steps.
func TestGateReportsAFailure(t *testing.T) {
	output, hasPassed := newGate(t, `step_race() { echo "racing $1"; false; true; }`).gate()
	kit.Eq(t, "passed", hasPassed, false)
	kit.Contains(t, output, "racing stream/state", "race:stream/state FAILED", "sabotage ok", "total FAILED", "Nothing is owed.")
}

// Steps for which no time is left do not fail the gate. It ends with the command that runs them, which has no limit.
func TestGateNamesWhatIsOwed(t *testing.T) {
	p := newGate(t, "last_start=0")
	output, hasPassed := p.gate()
	kit.Eq(t, "passed", hasPassed, true)
	_, owed, _ := strings.Cut(output, "To run them: .ci/run ")
	kit.Eq(t, "owed", owed, "short vet staticcheck "+processorSteps)

	output, hasPassed = p.gate(strings.Fields(owed)...)
	kit.Eq(t, "passed", hasPassed, true)
	kit.Contains(t, output, "short ok", "sabotage ok", "Nothing is owed.")
}

// At the deadline, a step is stopped with its processes. It is owed, unless it has shown a failure or is required.
func TestGateStopsAtItsDeadline(t *testing.T) {
	// Time is virtual: the deadline comes when a step hangs. That step keeps the gate's output open, so the test ends only if it is stopped.
	const hanging = `
		mkfifo pipe; exec 3>&1
		sleep() { read -r <pipe; }
		wait() { builtin wait "$@"; SECONDS=$deadline; }
		hang() { echo >pipe; tail -f /dev/null; }
	`
	for _, c := range []struct {
		step, line string
		passes     bool
	}{
		{"step_race() { hang; }", "race:stream/state owed stopped", true},
		{"step_race() { echo 'WARNING: DATA RACE'; hang; }", "race:stream/state FAILED stopped", false},
		{"step_test() { hang; }", "test owed stopped", false},
		{"step_alltests() { hang; }", "alltests owed stopped", false},
	} {
		output, hasPassed := newGate(t, hanging+c.step).gate()
		kit.Contains(t, output, c.line)
		kit.Eq(t, "passed with "+c.step, hasPassed, c.passes)
	}
}
