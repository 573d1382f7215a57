package install

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

const (
	root        = repo.Root
	installPage = "docs/install.md" // the README leads there
)

// The README's program compiles as it stands, ends by itself, and prints what the manual says in each run.
func TestReadmeProgram(t *testing.T) {
	kit.Slow(t)
	r := readReadme(t)
	wantOutputs(t, r.program, r.outputs...)
}

// The README's snippet works when it is pasted at the end of main, as it tells the reader to do.
func TestReadmeSnippet(t *testing.T) {
	kit.Slow(t)
	r := readReadme(t)
	const streamImport, endOfMain = `"` + module + `/stream"`, "}\n\nfunc check("
	imports := fmt.Sprintf("%s\n%q", streamImport, module+"/stream/job")
	program := strings.NewReplacer(streamImport, imports, endOfMain, r.snippet+endOfMain).Replace(r.program)
	wantOutputs(t, program, r.outputs[0]+"\npaid for 2 apples <nil>", r.outputs[1]+"\npaid for 2 apples <nil>")
}

// wantOutputs builds a program, and runs it once for each output, always in the same directory.
func wantOutputs(t *testing.T, program string, outputs ...string) {
	t.Helper()
	dir := t.TempDir()
	source, binary := filepath.Join(dir, "main.go"), filepath.Join(dir, "hello.exe")
	writeFile(t, source, program)
	t.Setenv("GOPROXY", "off")
	run(t, root, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", binary, source)
	for _, want := range outputs {
		wantOutput(t, want, dir, binary)
	}
}

// The README installs Runnel with the commands that TestInstall runs.
func TestReadmeHasTheInstallCommands(t *testing.T) {
	for _, command := range readReadme(t).install {
		kit.Contains(t, readFile(t, "README.md"), strings.Join(command, " "))
	}
}

// The documentation of package stream begins with the README's program.
func TestPackageDocHasTheReadmeProgram(t *testing.T) {
	withoutMarks := strings.NewReplacer("\n//\t", "\n", "\n//", "\n").Replace(readFile(t, "stream/doc.go"))
	kit.Contains(t, withoutMarks, readReadme(t).program)
}

// readme holds the code of the README and the instructions of installPage. A command is a list of words.
type readme struct {
	install    [][]string // commands that create a module and add Runnel to it
	local      [][]string // commands that take the place of the last of those, for a copy in ../runnel
	run        []string   // command that runs the program
	program    string     // from the README
	snippet    string     // from the README, to be pasted into the program
	outputs    []string   // of the first and the second run
	quickstart []string   // command that counts the lines of the program
}

func readReadme(t *testing.T) readme {
	t.Helper()
	find := func(page, what, pattern string, n int) (found []string) {
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(readFile(t, page), -1) {
			found = append(found, m[1])
		}
		if len(found) != n {
			t.Fatalf("%s has %d %s, want %d", page, len(found), what, n)
		}
		return found
	}
	code := find("README.md", "go blocks", "(?s)```go\n(.+?)```", 4)
	scripts := find(installPage, "sh blocks", "(?s)```sh\n(.+?)```", 3)
	steps := commands(scripts[0])
	return readme{
		install:    steps[:len(steps)-1],
		local:      commands(scripts[1]),
		run:        steps[len(steps)-1],
		program:    code[0],
		snippet:    code[1],
		outputs:    find(installPage, "outputs", "`(order [^`]+)`", 2),
		quickstart: commands(scripts[2])[0],
	}
}

// commands splits a script into lines and words, and drops comments. It does not support quoting.
func commands(script string) (list [][]string) {
	for line := range strings.Lines(script) {
		line, _, _ = strings.Cut(line, "#")
		if words := strings.Fields(line); len(words) > 0 {
			list = append(list, words)
		}
	}
	return list
}

// run runs a command in dir and returns its standard output without surrounding space.
func run(t *testing.T, dir string, command ...string) string {
	t.Helper()
	repo.Watch(t)
	out, err := try(t, dir, command...)
	kit.Check(t, err)
	return out
}

func wantOutput(t *testing.T, want, dir string, command ...string) {
	t.Helper()
	if got := run(t, dir, command...); got != want {
		t.Fatalf("%s printed %q, want %q", strings.Join(command, " "), got, want)
	}
}

func writeFile(t *testing.T, name, text string) {
	t.Helper()
	kit.Check(t, os.MkdirAll(filepath.Dir(name), 0o755))
	kit.Check(t, os.WriteFile(name, []byte(text), 0o644))
}
