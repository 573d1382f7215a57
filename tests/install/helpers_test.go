package install

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const adapterMod = "stream/adapter/go.mod"

// project is a small git repository with the scripts of .ci, an engine and an adapter. It is independent of Runnel's own history.
type project struct {
	t   *testing.T
	dir string
}

func needScripts(t *testing.T) {
	_, noGit := exec.LookPath("git")
	_, noBash := exec.LookPath("bash")
	if noGit != nil || noBash != nil || runtime.GOOS == "windows" {
		t.Skip("needs git and bash, on Unix")
	}
}

func newProject(t *testing.T) project {
	needScripts(t)
	isolate(t)
	t.Setenv("GOPROXY", "off")
	p := project{t, t.TempDir()}
	for _, script := range []string{".ci/check-pin", ".ci/last-on-main", ".ci/pin", ".ci/tidy"} {
		p.write(script, readFile(t, script))
		kit.Check(t, os.Chmod(filepath.Join(p.dir, script), 0o755))
	}
	p.write("go.mod", "module "+module+"\n\ngo 1.27.0\n")
	p.write(adapterMod, fmt.Sprintf("module %[1]s/stream/adapter\n\ngo 1.27.0\n\nreplace %[1]s => ../..\n\nrequire %[1]s v0.0.0\n", module))
	p.write("stream/adapter/adapter.go", fmt.Sprintf("package adapter\n\nimport _ %q\n", module+"/stream"))
	p.git("init", "--initial-branch", branch)
	p.commit()
	p.changeEngine()
	return p
}

func (p project) write(name, text string) { writeFile(p.t, filepath.Join(p.dir, name), text) }

func (p project) git(args ...string) string {
	p.t.Helper()
	git := []string{"git", "-c", "user.name=test", "-c", "user.email=test@invalid", "-c", "maintenance.auto=false"}
	return run(p.t, p.dir, append(git, args...)...)
}

// commit commits all files. Its message is random, so that equal changes within a second get different hashes.
func (p project) commit() {
	p.git("add", "--all")
	p.git("commit", "--message", rand.Text())
}

func (p project) changeEngine() {
	p.write("stream/engine.go", "package stream // "+rand.Text()+"\n")
	p.commit()
}

func (p project) pin() {
	run(p.t, p.dir, ".ci/pin")
	p.commit()
}

func (p project) wantRefusal(words string, command ...string) {
	p.t.Helper()
	if _, err := try(p.t, p.dir, command...); err == nil || !strings.Contains(err.Error(), words) {
		p.t.Fatalf("%s: got %v, want an error with %q", command, err, words)
	}
}

// try is run for a command that may fail. The error has its standard error.
func try(t *testing.T, dir string, command ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s%s", strings.Join(command, " "), err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}

// process is a running program.
type process struct {
	t      *testing.T
	cmd    *exec.Cmd
	output *bufio.Scanner // both its standard output and its standard error
}

// start starts a program, which is killed at the end of the test.
func start(t *testing.T, dir, binary string, args ...string) *process {
	cmd := exec.Command(binary, args...)
	cmd.Dir = dir
	p := &process{t, cmd, bufio.NewScanner(kit.Must(cmd.StdoutPipe())(t))}
	cmd.Stderr = cmd.Stdout
	kit.Check(t, cmd.Start())
	t.Cleanup(p.kill)
	return p
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // it may have ended before
	_ = p.cmd.Wait()
}

// await reads the output up to a line with text, and returns the rest of that line.
func (p *process) await(text string) string {
	p.t.Helper()
	for p.output.Scan() {
		p.t.Log(p.output.Text())
		if _, rest, found := strings.Cut(p.output.Text(), text); found {
			return rest
		}
	}
	p.t.Fatalf("%s has ended without printing %q", p.cmd, text)
	return ""
}

// interrupt stops the program as Ctrl-C does, and ends the test unless it exits with status 0.
func (p *process) interrupt() {
	p.t.Helper()
	kit.Check(p.t, p.cmd.Process.Signal(os.Interrupt))
	for p.output.Scan() {
		p.t.Log(p.output.Text())
	}
	kit.Check(p.t, p.cmd.Wait())
}
