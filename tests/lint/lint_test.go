package lint

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/tests/repo"
)

// The tree as it stands keeps to the layers and the rules.
func TestTree(t *testing.T) {
	sources := readTree(t)
	acceptsLong := map[string]bool{"internal/test/kit": true} // by package with tests
	for name, src := range sources {
		findings := kit.Must(check(name, src))(t)
		for _, f := range findings {
			t.Error(f)
		}
		if path.Dir(name) == "stream" && strings.HasSuffix(name, "_test.go") && !strings.Contains(src, "package stream_test") {
			t.Errorf("%s: use package stream_test, or go test compiles stream twice", name)
		}
		if pkg := path.Dir(name); strings.HasSuffix(name, "_test.go") && !within(pkg, "examples") {
			acceptsLong[pkg] = acceptsLong[pkg] || strings.Contains(src, `"`+kitPath+`"`)
		}
	}
	for _, f := range slices.Concat(checkPackages(t, sources), checkTestNames(sources)) {
		t.Error(f)
	}
	for pkg, ok := range acceptsLong {
		if !ok {
			t.Errorf("the tests of %s do not accept -long: import internal/test/kit, as _ if it is not used", pkg)
		}
	}
}

// readTree returns the Go files of the engine's module and of this one, by their path in the repository.
func readTree(t *testing.T) map[string]string {
	repo.Watch(t)
	mod, err := os.ReadFile(filepath.Join(repo.Root, "go.mod"))
	if err != nil || !strings.HasPrefix(string(mod), "module "+module+"\n") {
		t.Fatalf("%s is not the root of %s (%v)", repo.Root, module, err)
	}
	sources := map[string]string{}
	err = filepath.WalkDir(repo.Root, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(repo.Root, name)
		if err != nil {
			return err
		}
		rel = filepath.ToSlash(rel)
		if d.IsDir() {
			if rel != "." && rel != "tests" && !isRead(name, d.Name()) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(rel, ".go") {
			return nil
		}
		src, err := os.ReadFile(name)
		sources[rel] = string(src)
		return err
	})
	kit.Check(t, err)
	for _, name := range []string{"tests/lint/doc.go", "internal/base/wheel/wheel.go"} {
		if sources[name] == "" {
			t.Errorf("%s was not read", name)
		}
	}
	return sources
}

// isRead reports whether a directory holds packages of the module.
func isRead(dir, base string) bool {
	if base == "testdata" || strings.HasPrefix(base, ".") || strings.HasPrefix(base, "_") {
		return false
	}
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err != nil
}

// Each rule finds what it is for, and nothing beside it.
func TestRulesBite(t *testing.T) {
	const (
		up       = "upwards from"
		sideways = "is in the same layer"
		unplaced = "is in no layer"
		pebble   = "pebble is for"
		system   = "is for internal/storage/vfs"
		exit     = "os.Exit is for"
		stdlog   = "the standard log is for"
		franz    = "franz-go is for"
		alias    = "is imported as log"
		dot      = "is imported by dot"
	)
	imports := func(spec string) string { return "package p\nimport " + spec }
	own := func(pkg string) string { return imports(`"` + module + "/" + pkg + `"`) }
	uses := func(imp, expr string) string { return imports(`"`+imp+`"`) + "\nvar _ = " + expr }
	for _, tc := range []struct{ file, src, want string }{
		{"index/a.go", own("internal/storage/vfs"), ""},
		{"internal/storage/vfs/a.go", own("internal/kafka"), ""},
		{"internal/storage/vfs/a.go", own("index"), up},
		{"internal/storage/vfs/a.go", own("internal/storage/batch"), sideways},
		{"internal/kafka/a.go", own("internal/storage/vfs"), up},
		{"group/a.go", own("log"), sideways},
		{"txn/a.go", own("group"), sideways},
		{"log/a.go", own("index"), ""},
		{"internal/queue/a.go", own("internal/queue/keys"), ""},
		{"internal/queue/a.go", own("internal/queue/util"), sideways},
		{"internal/queue/keys/a.go", own("internal/queue/ledger"), ""},
		{"internal/queue/keys/a.go", own("internal/queue/lease"), sideways},
		{"internal/queue/keys/a.go", own("internal/queue"), sideways},
		{"group/a.go", own("internal/queue/ledger"), sideways},
		{"log/a.go", own("stream"), up},
		{"log/a_test.go", own("stream"), up},
		{"log/a_test.go", own("stream/streamtest"), ""},
		{"log/a_test.go", own("internal/test/rig"), ""},
		{"log/a_test.go", own("tests/crash"), up},
		{"log/a.go", own("stream/streamtest"), up},
		{"log/a_linux_test.go", own("group"), sideways},
		{"log/a_test.go", own("log"), ""},
		{"stream/a.go", own("internal/broker"), ""},
		{"internal/broker/a.go", own("stream"), sideways},
		{"stream/wire/a.go", own("stream"), ""},
		{"stream/wire/a.go", own("stream/cluster"), sideways},
		{"stream/streamtest/a_test.go", own("internal/test/rig"), ""},
		{"log/tests/a_test.go", own("log"), ""},
		{"log/tests/a_test.go", own("stream"), up},
		{"stream/tests/queue/a.go", "package queue", "is for test files"},
		{"cmd/runnel/a.go", own("stream/wire"), ""},
		{"cmd/runnel/a.go", own("cmd/runnel/internal/top"), ""},
		{"cmd/runnel/a.go", own("cmd/other"), sideways},
		{"cmd/runnel/a.go", own("bench"), sideways},
		{"bench/suite/a.go", own("bench/peer"), ""},
		{"examples/queue/a.go", own("examples/outbox"), sideways},
		{"stream/a.go", own("bench"), up},
		{"log/a.go", "//go:build ignore && never\n\n" + own("stream"), up},
		{"internal/util/a.go", "package util", unplaced},
		{"log/errorfs/a.go", "package errorfs", unplaced},
		{"internal/storage/vfs/errorfs/a.go", own("internal/storage/vfs"), sideways},
		{"internal/base/tick/a.go", own("internal/base/wheel"), sideways},
		{"a.go", "package runnel", unplaced},
		{"stream/a.go", own("internal/util"), unplaced},
		{"stream/a.go", imports(`"` + module + `"`), unplaced},
		{"stream/a.go", imports(`"` + module + `elsewhere/log"`), ""},

		{"log/a.go", imports(`"github.com/cockroachdb/pebble/v2"`), pebble},
		{"stream/a.go", imports(`_ "github.com/cockroachdb/pebble/v2/vfs"`), pebble},
		{"internal/storage/meta/a.go", imports(`"github.com/cockroachdb/pebble/v2"`), ""},
		{"internal/storage/vfs/a.go", imports(`"github.com/cockroachdb/pebble/v2/vfs"`), ""},
		{"log/a_test.go", imports(`"github.com/cockroachdb/pebble/v2"`), ""},
		{"bench/a.go", imports(`"github.com/cockroachdb/pebble/v2"`), ""},

		{"internal/storage/batch/a.go", imports(`"unsafe"`), system},
		{"log/a.go", imports(`"golang.org/x/sys/unix"`), system},
		{"log/a.go", imports(`mm "github.com/edsrzf/mmap-go"`), system},
		{"log/a.go", imports(`"syscall"`), system},
		{"internal/storage/vfs/a.go", imports(`("unsafe"; "golang.org/x/sys/unix"; "github.com/edsrzf/mmap-go")`), ""},
		{"log/a_test.go", imports(`"unsafe"`), ""},
		{"stream/streamtest/a.go", imports(`"unsafe"`), ""},
		{"log/a.go", uses("os", "os.Open"), system},
		{"internal/storage/meta/a.go", uses("os", "func() { os.MkdirAll(``, 0) }"), system},
		{"stream/a.go", imports(`sys "os"`) + "\nvar _, _ = sys.ReadFile(``)", system},
		{"index/a.go", uses("path/filepath", "filepath.Glob"), system},
		{"log/a.go", uses("path/filepath", "filepath.Join(``)"), ""},
		{"log/a.go", uses("os", "os.Getpid()"), ""},
		{"log/a.go", "package p\nvar os struct{ Open int }\nvar _ = os.Open", ""},
		{"internal/storage/vfs/a.go", uses("os", "os.OpenFile"), ""},
		{"log/a_test.go", uses("os", "os.ReadFile"), ""},
		{"cmd/runnel/a.go", uses("os", "os.ReadFile"), ""},
		{"log/a.go", imports(`. "os"`), dot},

		{"stream/wire/a.go", imports(`"log"`), stdlog},
		{"internal/kafka/a.go", imports(`l "log"`), stdlog},
		{"stream/a.go", imports(`"log/slog"`), ""},
		{"cmd/runnel/a.go", imports(`"log"`), ""},
		{"stream/cluster/a.go", uses("os", "os.Exit"), exit},
		{"internal/storage/vfs/a.go", uses("os", "os.Exit"), exit},
		{"tests/crash/a_test.go", uses("os", "os.Exit"), ""},
		{"cmd/runnel/a.go", uses("os", "os.Exit"), ""},

		{"stream/a.go", imports(`"github.com/twmb/franz-go/pkg/kgo"`), franz},
		{"cmd/runnel/a.go", imports(`"github.com/twmb/franz-go/pkg/kadm"`), franz},
		{"stream/wire/a.go", imports(`"github.com/twmb/franz-go/pkg/kmsg"`), ""},
		{"stream/cluster/a.go", imports(`"github.com/twmb/franz-go/pkg/kgo"`), ""},
		{"stream/a_test.go", imports(`"github.com/twmb/franz-go/pkg/kgo"`), ""},
		{"stream/remote/a.go", imports(`"github.com/aws/smithy-go"`), "the AWS SDK is for"},

		{"internal/broker/a.go", own("log"), ""},
		{"internal/broker/a.go", imports(`tape "` + module + `/log"`), alias},

		{"log/a.go", "package p // " + "Whoever", "name the caller"},
		{"log/a.go", `package p; const a = "held by ` + `nobody"`, "name the caller"},
		{"log/a.go", "package p // the whole batch", ""},

		{"log/a_test.go", imports(`. "time"`), dot},

		{"log/a_test.go", own("internal/test/kit"), ""},
		{"examples/jobs/a_test.go", own("internal/test/kit"), "users copy"},
		{"internal/kafka/a_test.go", own("internal/test/kit"), ""},
		{"tests/crash/a.go", own("internal/test/kit"), ""},
		{"stream/streamtest/a.go", own("internal/test/kit"), "is for tests"},
		{"internal/test/kit/a.go", own("internal/kafka"), sideways},
	} {
		findings, err := check(tc.file, tc.src)
		if err != nil {
			t.Fatalf("%s: %v\n%s", tc.file, err, tc.src)
		}
		switch got := strings.Join(findings, "\n"); {
		case tc.want == "" && got != "":
			t.Errorf("%s\n%s\nfound: %s", tc.file, tc.src, got)
		case tc.want != "" && (len(findings) != 1 || !strings.Contains(got, tc.want)):
			t.Errorf("%s\n%s\nfound: %q, want one: %q", tc.file, tc.src, got, tc.want)
		}
	}
}
