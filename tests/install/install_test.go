package install

import (
	"fmt"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const (
	module = "github.com/runnelmq/runnel"
	branch = "main"
)

// The README's commands install Runnel from a git URL, from a module zip and from a local copy.
// Its program runs with each, and the quickstart with the first two.
func TestInstall(t *testing.T) {
	kit.LongOnly(t, "needs git, and compiles all dependencies again")
	dependencies := fileURL(filepath.Join(run(t, root, "go", "env", "GOMODCACHE"), "cache", "download"))
	isolate(t)
	repo := commitWorkingTree(t)

	t.Run("git", func(t *testing.T) {
		t.Setenv("GOPROXY", dependencies)
		t.Setenv("GONOPROXY", module)
		t.Setenv("GIT_CONFIG_COUNT", "1")
		t.Setenv("GIT_CONFIG_KEY_0", "url."+fileURL(repo)+".insteadOf")
		t.Setenv("GIT_CONFIG_VALUE_0", "https://"+module)
		followReadme(t, run(t, repo, "git", "rev-parse", "--short=12", branch))
	})
	t.Run("zip", func(t *testing.T) {
		const version = "v0.0.1"
		t.Setenv("GOPROXY", fileURL(makeProxy(t, repo, version))+","+dependencies)
		followReadme(t, version)
	})
	t.Run("local", func(t *testing.T) {
		t.Setenv("GOPROXY", dependencies)
		r, parent := readReadme(t), t.TempDir()
		run(t, parent, "git", "clone", repo, "runnel")
		dir := filepath.Join(parent, "hello")
		kit.Check(t, os.Mkdir(dir, 0o755))
		writeFile(t, filepath.Join(dir, "main.go"), r.program)
		for _, command := range append(r.install[:len(r.install)-1], r.local...) {
			run(t, dir, command...)
		}
		wantOutput(t, r.outputs[0], dir, r.run...)
	})
}

// followReadme does what the README says in a new directory. The installed version must end in versionSuffix.
func followReadme(t *testing.T, versionSuffix string) {
	r, dir := readReadme(t), t.TempDir()
	writeFile(t, filepath.Join(dir, "main.go"), r.program)
	for _, command := range r.install {
		run(t, dir, command...)
	}
	if got := run(t, dir, "go", "list", "-m", module); !strings.HasSuffix(got, versionSuffix) {
		t.Fatalf("installed %s, want a version that ends in %s", got, versionSuffix)
	}
	for _, want := range r.outputs {
		wantOutput(t, want, dir, r.run...)
		wantOutput(t, fmt.Sprintf("%d lines counted", strings.Count(r.program, "\n")), dir, r.quickstart...)
	}
}

// isolate keeps go and git away from the network, the user's settings and the user's module cache.
func isolate(t *testing.T) {
	for name := range strings.FieldsSeq(run(t, t.TempDir(), "git", "rev-parse", "--local-env-vars")) {
		t.Setenv(name, "") // restores the variable after the test
		kit.Check(t, os.Unsetenv(name))
	}
	for name, value := range map[string]string{
		"CGO_ENABLED":         "0", // Runnel needs no C compiler
		"GOCACHE":             run(t, root, "go", "env", "GOCACHE"),
		"GOENV":               "off",
		"GOFLAGS":             "-modcacherw",
		"GOMODCACHE":          t.TempDir(),
		"GONOPROXY":           "none",
		"GOSUMDB":             "off",
		"GOTOOLCHAIN":         "local",
		"GOVCS":               module + ":git,*:off",
		"GOWORK":              "off",
		"GIT_ALLOW_PROTOCOL":  "file",
		"GIT_CONFIG_GLOBAL":   os.DevNull,
		"GIT_CONFIG_NOSYSTEM": "1",
	} {
		t.Setenv(name, value)
	}
}

// commitWorkingTree returns a new bare repository with one commit: all files of the working tree that are not ignored.
func commitWorkingTree(t *testing.T) string {
	repo := t.TempDir()
	run(t, repo, "git", "init", "--bare", "--initial-branch", branch)
	git := []string{"git", "--git-dir", repo, "--work-tree", ".", "-c", "user.name=test", "-c", "user.email=test@invalid"}
	run(t, root, append(git, "add", "--all")...)
	run(t, root, append(git, "-c", "maintenance.auto=false", "commit", "--message", "Working tree")...)
	return repo
}

// makeProxy returns the directory of a module proxy that serves the branch of repo as the given version.
func makeProxy(t *testing.T, repo, version string) string {
	proxy := t.TempDir()
	dir := filepath.Join(proxy, module, "@v")
	info := fmt.Sprintf(`{"Version": %q}`, version)
	for name, text := range map[string]string{
		"list":            version,
		branch + ".info":  info,
		version + ".info": info,
		version + ".mod":  run(t, repo, "git", "show", branch+":go.mod"),
	} {
		writeFile(t, filepath.Join(dir, name), text+"\n")
	}
	zip := filepath.Join(dir, version+".zip")
	archive := []string{"git", "archive", "--prefix", module + "@" + version + "/", "--output", zip, branch, "."}
	for name := range strings.SplitSeq(run(t, repo, "git", "ls-tree", "-r", "--name-only", branch), "\n") {
		if strings.HasSuffix(name, "/go.mod") { // a module zip must not contain other modules
			archive = append(archive, ":(exclude)"+path.Dir(name))
		}
	}
	run(t, repo, archive...)
	return proxy
}

func fileURL(dir string) string {
	return (&url.URL{Scheme: "file", Path: path.Join("/", filepath.ToSlash(dir))}).String()
}
