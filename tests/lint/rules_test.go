package lint

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	module  = "github.com/runnelmq/runnel"
	kitPath = module + "/internal/test/kit"
)

const (
	base     = -1
	library  = 3 // the topmost layer of what every user links
	adapters = 4 // the topmost layer of what a user can link
	program  = 5
)

// layers says which layer a package is in. A directory of the form "x/…" places all packages at and below x.
var layers = map[string]int{
	"internal/kafka":    base,
	"internal/base/…":   base,
	"internal/test/kit": base,

	"internal/storage/…":     0,
	"internal/tool/chart":    0,
	"internal/tool/stats":    0,
	"internal/tool/notation": 0,

	"index":            1,
	"internal/bound":   1,
	"internal/client":  1,
	"internal/witness": 1,
	"stream/remote":    1,

	"log":                    2,
	"group":                  2,
	"txn":                    2,
	"internal/queue/…":       2,
	"internal/test/memstore": 2,

	"internal/copies/…":  3,
	"internal/broker":    3,
	"internal/backend":   3,
	"stream":             3,
	"internal/internals": 3,
	"internal/owntopic":  3,

	"internal/workers/…":         4,
	"internal/intercept":         4,
	"internal/torture/…":         4,
	"internal/processor/…":       4,
	"stream/state":               4,
	"internal/tool":              4,
	"internal/tool/host":         4,
	"internal/tool/move":         4,
	"internal/tool/offline":      4,
	"internal/tool/ops":          4,
	"internal/tool/pages":        4,
	"internal/tool/perf/…":       4,
	"internal/test":              4,
	"internal/test/backendtest":  4,
	"internal/test/history":      4,
	"internal/test/livedir":      4,
	"internal/test/realkafka":    4,
	"internal/test/realminio":    4,
	"internal/test/realpostgres": 4,
	"internal/test/rig":          4,
	"internal/test/slowlink":     4,
	"internal/test/storedflows":  4,
	"stream/wire":                4,
	"stream/cluster":             4,
	"stream/prom":                4,
	"stream/cron":                4,
	"stream/job":                 4,
	"stream/outbox":              4,
	"stream/streamtest":          4,
	"stream/inspect":             4,
	"stream/web":                 4,
	"stream/remote/bucket":       4,
	"tests/crash":                4,

	"cmd/…":               program,
	"bench/…":             program,
	"examples/…":          program,
	"tests/…":             program,
	"internal/test/small": program,
}

// queueParts has the packages below internal/queue, each with the other parts that it may import. internal/queue imports all.
var queueParts = map[string][]string{
	"operator":   {"query", "lease", "unwind", "mail", "ids", "keys", "notes", "timeline", "stats", "ledger", "rules", "records", "callnote"},
	"wait":       {"query", "lease", "stall", "ledger", "rules", "records", "identity"},
	"intake":     {"query", "ids", "ledger", "rules"},
	"query":      {"ids", "keys", "notes", "deadletter", "ledger", "rules", "records"},
	"member":     {"lease", "kinds", "poison", "ledger", "rules", "records", "clock"},
	"lease":      {"mail", "ids", "kinds", "notes", "poison", "stats", "ledger", "rules", "records", "clock", "callnote"},
	"unwind":     {"ids", "notes", "timeline", "ledger", "rules", "callnote", "identity"},
	"mail":       {"ids", "notes", "timeline", "ledger", "rules", "records"},
	"ids":        {"succession", "ledger", "rules", "records", "identity"},
	"keys":       {"ledger", "rules", "records"},
	"kinds":      {"ledger", "rules", "records"},
	"notes":      {"timeline", "history", "ledger", "rules", "callnote"},
	"timeline":   {"ledger", "rules", "callnote"},
	"history":    {"ledger", "rules"},
	"deadletter": {"ledger", "rules", "records", "clock", "identity"},
	"poison":     {"ledger", "rules"},
	"stats":      {"ledger", "rules", "records"},
	"ledger":     {"rules", "records", "clock"},
	"rules":      nil,
	"records":    {"identity"},
	"clock":      nil,
	"stall":      nil,
	"overload":   nil,
	"succession": nil,
	"callnote":   nil,
	"identity":   nil,
}

// isQueueImport reports whether queueParts allows an import.
func isQueueImport(from, to string) bool {
	part, isPart := strings.CutPrefix(to, "internal/queue/")
	if _, isListed := queueParts[part]; !isPart || !isListed {
		return false
	}
	return from == "internal/queue" || slices.Contains(queueParts[strings.TrimPrefix(from, "internal/queue/")], part)
}

func processorParts(names ...string) (paths []string) {
	for _, name := range names {
		paths = append(paths, "internal/processor/"+name)
	}
	return paths
}

// sameLayer are the imports between packages on one layer.
var sameLayer = map[string][]string{
	"internal/test/small":      {"examples/device/turnstile", "examples/relay/spool", "examples/webhooks/hooks"},
	"internal/base/chans":      {"internal/kafka"},
	"internal/base/clockguard": {"internal/kafka"},
	"internal/base/object":     {"internal/kafka"},
	"internal/base/usercode":   {"internal/kafka"},
	"internal/base/diskwatch":  {"internal/base/chans", "internal/kafka"},
	"internal/base/exactjson":  {"internal/base/usercode", "internal/kafka"},
	"internal/base/gather":     {"internal/base/chans"},
	"internal/base/tick":       {"internal/base/chans"},
	"internal/base/wheel":      {"internal/base/chans"},

	"internal/storage/datadir": {"internal/storage/vfs"},
	"internal/storage/journal": {"internal/storage/vfs", "internal/storage/datadir"},
	"internal/storage/guard":   {"internal/storage/vfs"},
	"internal/storage/meta": {
		"internal/storage/vfs", "internal/storage/batch", "internal/storage/jobtable", "internal/storage/journal", "internal/storage/guard",
	},

	"internal/bound": {"internal/client"},

	"stream":                  {"internal/broker", "internal/copies/backup", "internal/copies/replica", "internal/backend"},
	"internal/internals":      {"stream", "internal/broker", "internal/backend"},
	"internal/owntopic":       {"stream", "internal/internals"},
	"internal/broker":         {"internal/copies/backup", "internal/copies/replica"},
	"internal/copies/replica": {"internal/copies/backup"},
	"tests/crash":             {"internal/tool/offline"},

	"internal/processor": processorParts("cache", "election", "fault", "follower", "form", "instance", "look", "owner",
		"placement", "poll", "status", "tables", "task", "unread", "watermark"),
	"internal/processor/task": processorParts("cache", "fault", "follower", "form", "instance", "owner", "poll", "status",
		"tables", "unread", "watermark"),
	"internal/processor/election": processorParts("fault", "form", "instance", "poll", "spread", "status"),
	"internal/processor/owner": processorParts("cache", "fault", "follower", "form", "instance", "poll", "status", "tables",
		"unread", "watermark"),
	"internal/processor/unread":    processorParts("cache", "form", "instance", "poll", "status"),
	"internal/processor/instance":  processorParts("cache", "fault", "follower", "form", "placement", "poll", "status", "tables"),
	"internal/processor/status":    processorParts("cache", "fault", "follower", "form", "poll", "tables"),
	"internal/processor/placement": processorParts("fault"),
	"internal/processor/watermark": processorParts("form"),
	"internal/processor/tables":    processorParts("cache", "form", "fault", "advice"),
	"internal/processor/follower":  processorParts("cache", "form", "poll", "fault", "advice"),
	"internal/processor/look":      processorParts("follower", "tables", "cache", "form", "fault"),
	"internal/processor/export":    processorParts("look", "cache", "form"),
	"internal/processor/repair":    processorParts("export", "look", "follower", "cache", "form", "poll", "fault", "advice", "placement"),
	"internal/processor/advice":    processorParts("form"),
	"internal/processor/poll":      processorParts("fault"),

	"stream/streamtest": {"stream/wire", "internal/test/history", "internal/intercept", "internal/torture", "internal/torture/plan",
		"internal/torture/verdict"},
	"internal/torture": {
		"stream/wire", "internal/intercept", "internal/torture/plan", "internal/torture/verdict", "internal/torture/proxy",
	},
	"internal/torture/verdict": {"internal/intercept", "internal/torture/plan"},
	"internal/torture/plan":    {"internal/intercept"},
	"stream/job":               {"stream/cron"},
	"stream/outbox":            {"stream/job"},
	"stream/state": append(processorParts("tables", "look", "export", "repair", "follower", "cache", "form", "fault", "fastjson", "spread",
		"instance", "owner"), "internal/processor"),
	"stream/inspect":           {"internal/tool/ops"},
	"stream/cluster":           {"internal/tool/move", "internal/workers/keeper", "internal/workers/elected"},
	"internal/workers/elected": {"internal/workers/keeper", "internal/workers/mirror", "internal/workers/statelog"},
	"stream/wire":              {"internal/workers/keeper", "internal/intercept"},
	"internal/tool/move":       processorParts("form"),
	"internal/tool/ops": append(processorParts("look", "export", "repair", "form", "advice", "placement"),
		"internal/tool/move", "stream/cron"),

	"internal/tool/perf":       {"internal/tool/perf/round", "internal/tool/perf/workload", "internal/tool/host"},
	"internal/tool/perf/round": {"internal/tool/perf/workload", "internal/tool/host"},
	"stream/web":               {"internal/tool/pages", "internal/tool/ops"},
	"internal/tool/pages":      append(processorParts("look", "form"), "internal/tool/ops"),

	"internal/test/backendtest": {"stream/cluster", "stream/wire", "internal/workers/elected", "internal/test/realkafka"},
	"internal/test/storedflows": {"stream/job"},
}

// helpers are packages that test files import from any layer.
var helpers = []string{
	"stream/streamtest", "stream/cluster", "stream/cron", "stream/job", "stream/remote/bucket", "stream/wire", "internal/test/backendtest",
	"internal/test/rig", "internal/test/livedir", "internal/test/kit", "internal/test/memstore", "internal/test/realkafka",
	"internal/test/realminio", "tests/slowdisk",
	"internal/test/realpostgres", "internal/test/slowlink", "internal/internals",
	"internal/workers/elected", "stream/inspect", "internal/test/storedflows", "stream/state", "stream/outbox", "internal/processor/repair",
}

// kitUsers are the packages that only tests link, and that import internal/test/kit outside their test files.
var kitUsers = []string{"internal/test/backendtest", "internal/test/rig", "internal/test/storedflows", "tests/crash", "tests/repo"}

// pebbleUsers are the packages of the library that may import pebble.
var pebbleUsers = []string{"internal/storage/meta", "internal/storage/guard", "internal/storage/vfs"}

// fileFuncs are the functions that touch files.
var fileFuncs = map[string][]string{
	"os": {"Chdir", "Chmod", "Chown", "Chtimes", "CopyFS", "Create", "CreateTemp", "DirFS", "Lchown", "Link", "Lstat",
		"Mkdir", "MkdirAll", "MkdirTemp", "NewFile", "Open", "OpenFile", "OpenInRoot", "OpenRoot", "ReadDir", "ReadFile",
		"Readlink", "Remove", "RemoveAll", "Rename", "Stat", "Symlink", "Truncate", "WriteFile"},
	"path/filepath": {"EvalSymlinks", "Glob", "Walk", "WalkDir"},
}

// layer returns the layer of a package; pkg is its directory below the module's root.
func layer(pkg string) (int, bool) {
	if n, ok := layers[pkg]; ok {
		return n, true
	}
	for dir := pkg; dir != "."; dir = path.Dir(dir) {
		if n, ok := layers[dir+"/…"]; ok {
			return n, true
		}
	}
	return 0, false
}

// testedPackage returns x for a directory x/tests or x/tests/subject, which holds black-box tests of the package x.
func testedPackage(dir string) (pkg string, isApart bool) {
	pkg, _, isApart = strings.Cut(dir+"/", "/tests/")
	return strings.TrimSuffix(pkg, "/"), isApart
}

// programOf names the program that a package of layer 5 is part of: bench, tests, or a directory of cmd or examples.
func programOf(pkg string) string {
	parts := strings.SplitN(pkg, "/", 3)
	if len(parts) == 1 || parts[0] == "bench" || parts[0] == "tests" {
		return parts[0]
	}
	return parts[0] + "/" + parts[1]
}

// within reports whether an import path is that of a package, or of one below it.
func within(imp, pkg string) bool { return imp == pkg || strings.HasPrefix(imp, pkg+"/") }

// A file is one source file under inspection.
type file struct {
	pkg      string
	test     bool
	layer    int
	fset     *token.FileSet
	ast      *ast.File
	findings []string
}

// check inspects one file; name is its path below the module's root, src as for parser.ParseFile.
func check(name string, src any) ([]string, error) {
	f := &file{
		pkg:  path.Dir(name),
		test: strings.HasSuffix(name, "_test.go"),
		fset: token.NewFileSet(),
	}
	parsed, err := parser.ParseFile(f.fset, name, src, parser.SkipObjectResolution|parser.ParseComments)
	if err != nil {
		return nil, err
	}
	f.ast = parsed
	if tested, isApart := testedPackage(f.pkg); isApart {
		if !f.test {
			f.report(parsed.Package, "%s is for test files: what they share belongs in internal/test", f.pkg)
		}
		f.pkg = tested
	}
	n, ok := layer(f.pkg)
	if !ok {
		f.report(parsed.Package, "package %s is in no layer: place it in tests/lint/rules_test.go", f.pkg)
		return f.findings, nil
	}
	f.layer = n
	for _, spec := range parsed.Imports {
		imp, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			return nil, err
		}
		name := path.Base(imp)
		if spec.Name != nil {
			name = spec.Name.Name
		}
		f.checkImport(spec, imp, name)
		f.checkUses(imp, name)
	}
	f.checkWords()
	f.checkHeaders()
	f.checkAssignments()
	f.checkLedger()
	return f.findings, nil
}

var persons = regexp.MustCompile(`(?i)\b(wh(o|om|oever)|(no|some|any|every)body|h(e|im|is))\b`)

// checkWords refuses words for persons in comments and messages.
func (f *file) checkWords() {
	look := func(pos token.Pos, text string) {
		if word := persons.FindString(text); word != "" {
			f.report(pos, "%q: name the caller, goroutine, reader or member", word)
		}
	}
	for _, c := range f.ast.Comments {
		look(c.Pos(), c.Text())
	}
	ast.Inspect(f.ast, func(n ast.Node) bool {
		if lit, ok := n.(*ast.BasicLit); ok && strings.Contains(lit.Value, " ") {
			look(lit.Pos(), lit.Value)
		}
		return true
	})
}

func (f *file) report(pos token.Pos, format string, args ...any) {
	f.findings = append(f.findings, fmt.Sprintf("%v: ", f.fset.Position(pos))+fmt.Sprintf(format, args...))
}

func (f *file) checkImport(spec *ast.ImportSpec, imp, name string) {
	if imp == module || strings.HasPrefix(imp, module+"/") {
		f.checkLayers(spec, strings.TrimPrefix(strings.TrimPrefix(imp, module), "/"))
	}
	if imp == module+"/log" && name != "log" {
		f.report(spec.Pos(), "the module's log is imported as log, not %s", name)
	}
	if name == "." && (imp == "time" || fileFuncs[imp] != nil) {
		f.report(spec.Pos(), "%s is imported by dot", imp)
	}
	if within(f.pkg, "examples") && within(imp, module+"/internal") {
		f.report(spec.Pos(), "users copy examples with their tests, and cannot import %s", imp)
	}
	if f.test {
		return
	}
	if imp == kitPath && !slices.Contains(kitUsers, f.pkg) {
		f.report(spec.Pos(), "internal/test/kit is for tests: it defines flags")
	}
	if f.layer <= library {
		if within(imp, "github.com/cockroachdb/pebble") && !slices.Contains(pebbleUsers, f.pkg) {
			f.report(spec.Pos(), "pebble is for %s", strings.Join(pebbleUsers, ", "))
		}
		for _, system := range []string{"github.com/edsrzf/mmap-go", "golang.org/x/sys", "syscall", "unsafe", "io/ioutil"} {
			isWeakChannel := imp == "unsafe" && f.pkg == "internal/base/callctx"
			if within(imp, system) && f.pkg != "internal/storage/vfs" && !isWeakChannel {
				f.report(spec.Pos(), "%s is for internal/storage/vfs", imp)
			}
		}
	}
	if f.layer <= adapters && imp == "log" {
		f.report(spec.Pos(), "the standard log is for programs: a library takes a *slog.Logger")
	}
	if within(imp, "github.com/twmb/franz-go") && f.pkg != "stream/wire" && f.pkg != "stream/cluster" && f.pkg != "internal/intercept" &&
		f.pkg != "examples/kafka_clients" && !within(f.pkg, "internal/test") && !within(f.pkg, "tests") {
		f.report(spec.Pos(), "franz-go is for stream/wire and stream/cluster")
	}
	if within(imp, "github.com/aws") && f.layer <= adapters && f.pkg != "stream/remote/bucket" &&
		f.pkg != "internal/test/realminio" {
		f.report(spec.Pos(), "the AWS SDK is for stream/remote/bucket")
	}
}

// checkLayers checks an import of one package of the module by another.
func (f *file) checkLayers(spec *ast.ImportSpec, to string) {
	n, ok := layer(to)
	switch {
	case !ok:
		f.report(spec.Pos(), "imports %s, which is in no layer", to)
	case n < f.layer, to == f.pkg: // downwards; a test of the package's own surface
	case slices.Contains(sameLayer[f.pkg], to), isQueueImport(f.pkg, to):
	case f.test && slices.Contains(helpers, to):
	case f.test && f.pkg == "internal/copies/replica" && n == f.layer: // its tests copy whole engines
	case n == program && f.layer == program && programOf(f.pkg) == programOf(to):
	case n == f.layer:
		f.report(spec.Pos(), "imports %s, which is in the same layer (%d)", to, n)
	default:
		f.report(spec.Pos(), "imports %s on layer %d, upwards from layer %d", to, n, f.layer)
	}
}

// checkUses checks what is used of an imported package.
func (f *file) checkUses(imp, name string) {
	exit := imp == "os" && !f.test && f.layer <= adapters
	var files []string
	if !f.test && f.layer <= library && f.pkg != "internal/storage/vfs" {
		files = fileFuncs[imp]
	}
	if !exit && files == nil {
		return
	}
	ast.Inspect(f.ast, func(n ast.Node) bool {
		sel, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		if x, ok := sel.X.(*ast.Ident); !ok || x.Name != name {
			return true
		}
		switch used := sel.Sel.Name; {
		case exit && used == "Exit":
			f.report(sel.Pos(), "os.Exit is for programs")
		case slices.Contains(files, used):
			f.report(sel.Pos(), "%s.%s is for internal/storage/vfs", imp, used)
		}
		return true
	})
}
