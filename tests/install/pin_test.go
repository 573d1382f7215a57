package install

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

var pinnedCommit = regexp.MustCompile(regexp.QuoteMeta(module) + ` v\S+-([0-9a-f]{12})\n`)

// maxPinAge is how many commits may change the engine before an adapter must require a newer one. It cannot be 0,
// because a commit cannot name itself, and every commit would need a second one.
const maxPinAge = 30

// A program that installs only an adapter, such as stream/otel, gets a recent engine with it.
func TestAdaptersRequireARecentEngine(t *testing.T) {
	_, noGit := exec.LookPath("git")
	if _, err := os.Stat(filepath.Join(root, ".git")); err != nil || noGit != nil {
		t.Skip("needs git and the repository")
	}
	repo.Watch(t)
	shallow, err := exec.Command("git", "-C", root, "rev-parse", "--is-shallow-repository").Output()
	if err != nil || string(shallow) != "false\n" {
		t.Skip("needs the repository's history")
	}
	adapters := kit.Must(fs.Glob(os.DirFS(root), "stream/*/go.mod"))(t)
	if len(adapters) == 0 {
		t.Fatal("there are no modules in stream")
	}
	for _, goMod := range adapters {
		checkPin(t, goMod)
	}
}

func checkPin(t *testing.T, goMod string) {
	commit := pinnedCommit.FindStringSubmatch(readFile(t, goMod))[1]
	run(t, root, "git", "merge-base", "--is-ancestor", commit, "HEAD")
	count := run(t, root, "git", "rev-list", "--count", commit+"..HEAD", "--",
		"stream/*.go", "log/*.go", "index/*.go", "group/*.go", "txn/*.go", "internal/*.go", ":!*_test.go")
	if age := kit.Must(strconv.Atoi(count))(t); age > maxPinAge {
		t.Errorf("%s requires an engine that is %d commits old; run .ci/pin and commit the result", goMod, age)
	}
}
