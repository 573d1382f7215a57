package main

import (
	"context"
	"errors"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
	"github.com/runnelmq/runnel/stream/remote"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// storeDir is the directory of the store that command lines name by $URL.
func storeDir(tmp string) string { return filepath.Join(tmp, "store") }

func storeURL(tmp string) string {
	u := url.URL{Scheme: "file", Path: path.Join("/", filepath.ToSlash(storeDir(tmp)))}
	return u.String()
}

// expect runs a command line, checks its status and that it prints each text, and returns all its output.
func (f *fixture) expect(line string, status int, texts ...string) string {
	f.t.Helper()
	stdout, stderr, got := f.run(line, "")
	output := stdout + stderr
	if got != status {
		f.t.Fatalf("%s: exit status %d, want %d:\n%s", line, got, status, output)
	}
	for _, text := range texts {
		if !strings.Contains(output, text) {
			f.t.Fatalf("%s does not print %q:\n%s", line, text, output)
		}
	}
	return output
}

// newRemoteFixture has a closed directory with a copy at $URL. It got one order two hours ago, and another an hour ago.
func newRemoteFixture(t *testing.T) *fixture {
	f := newFixture(t, closed, nil)
	for i, value := range []string{"tea", "cake"} {
		now := testTime.Add(time.Duration(i-2) * time.Hour)
		eng := kit.Must(stream.Open(f.dir, &stream.Options{
			WallClock: func() time.Time { return now }, Remote: &stream.Remote{Store: remote.Dir(storeDir(f.tmp)), Rank: 7},
		}))(t)
		streamtest.Produce(t, eng, "orders", value)
		kit.Check(t, eng.Close())
	}
	return f
}

// A remote copy is listed, verified and restored to any time. Mistakes are named, and show no secret (R7).
func TestRemote(t *testing.T) {
	f := newRemoteFixture(t)
	f.mask(`[0-9a-f]{32}`, "ID")
	f.mask(`[1-9][\d.]* (B|KiB)`, "N B")
	f.mask(`\d+ objects`, "N objects")
	f.mask(`(bytes|objects|term)":[1-9]\d*`, `$1":N`)
	f.transcript("remote")
	if _, err := os.Stat(filepath.Join(f.tmp, "never")); err == nil {
		t.Error("a refused command has created its directory")
	}
}

// A damaged object gives the exit status of damage, and is named (R7).
func TestRemoteDamage(t *testing.T) {
	f := newRemoteFixture(t)
	increments := kit.Must(os.ReadDir(filepath.Join(storeDir(f.tmp), "increments")))(t)
	name := "increments/" + increments[len(increments)-1].Name()
	file := filepath.Join(storeDir(f.tmp), name)
	kit.Check(t, os.WriteFile(file, memstore.FlipBit(kit.Must(os.ReadFile(file))(t)), 0o600))

	output := f.expect("remote verify $URL", exitDamage, "damage: ", name, "damage in 1 place")
	kit.Eq(t, "denies the damage", strings.Contains(output, "no damage"), false)
	f.expect("remote verify $URL --json", exitDamage, `{"damage":true,"problem":`, `{"summary":{"damaged":1,`)
	f.expect("remote list $URL", exitDamage, name)
	f.expect("restore $URL $TMP/new", exitDamage, name)
	f.expect("restore $URL $TMP/new --at 90m", 0)
}

// The status of a running program has its store's error as text, and then fails.
func TestRemoteStatus(t *testing.T) {
	newFixture(t, socket, nil).expect("remote status $DIR", exitError, "keeps no remote copy")

	f := newFixture(t, closed, nil)
	store := memstore.New().View()
	eng := kit.Must(stream.Open(f.dir, &stream.Options{Remote: &stream.Remote{Store: store, Interval: time.Millisecond}}))(t)
	defer eng.Close()
	kit.Check(t, inspect.Serve(eng))
	f.expect("remote status $DIR", 0, "LAG", "\nok ")
	f.expect("remote status $DIR --json", 0, `"lag_ms":`, `"errors":0`)

	store.Inject(func(memstore.Request) memstore.Fault { return memstore.Fault{Err: errors.New("no luck\x1b[2J")} })
	defer store.Inject(nil)
	streamtest.Produce(t, eng, "orders", "tea")
	kit.Await(t, hang, "an error of the copy", func() bool { return eng.Metrics().Remote.Err != nil })
	f.expect("remote status $DIR", exitError, "\nfailing ", `no luck\x1b[2J`)
}

// With Sync, a long input waits for the store once.
func TestProduceWaitsForOneUpload(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, nil)
	store := memstore.New()
	view := store.View()
	eng := kit.Must(stream.Open(f.dir, &stream.Options{Remote: &stream.Remote{Store: view, Sync: true, Interval: time.Millisecond}}))(t)
	defer eng.Close()
	kit.Check(t, inspect.Serve(eng))
	streamtest.CreateTopic(t, eng, "lines", 1)

	const lines = 100_000 // in several requests
	view.SetDown(true)
	defer view.SetDown(false)
	status := make(chan int, 1)
	go func() {
		_, _, got := f.run("produce $DIR lines", strings.Repeat("x\n", lines))
		status <- got
	}()
	kit.Await(t, hang, "all records", func() bool { return eng.Metrics().AppendedRecords == lines })
	kit.Eq(t, "it has ended without the store", len(status), 0)
	view.SetDown(false)
	kit.Eq(t, "exit status", kit.Receive(t, hang, "the command", status), 0)

	restored := filepath.Join(f.tmp, "restored")
	kit.Must(stream.RestoreRemote(t.Context(), store, restored, time.Time{}, stream.BackupOptions{}))(t)
	f.expect("verify $TMP/restored", 0, "100,000 records")
}

// keyRefusing is a store that, like Google's, refuses its KMS key and can do without.
type keyRefusing struct{ remote.Store }

func (s keyRefusing) Create(ctx context.Context, name string, data []byte) error {
	if !object.IsWithoutKey(ctx) {
		return &object.KeyedError{Err: &object.RefusalError{Setting: "the URL's kms-key", Words: "it is disabled"}}
	}
	return s.Store.Create(ctx, name, data)
}

// A rewind has neither a logger nor an alert, so it says itself that it has gone on without the KMS key (R7).
func TestRewindWithoutTheKMSKey(t *testing.T) {
	f := newRemoteFixture(t)
	var stdout, stderr strings.Builder
	a := newApp(t.Context(), nil, &stdout, &stderr)
	a.clock = func() time.Time { return testTime }
	kit.Check(t, a.rewind(keyRefusing{remote.Dir(storeDir(f.tmp))}, testTime.Add(-90*time.Minute), f.tmp))
	kit.Check(t, a.out.close())
	kit.Contains(t, stderr.String(), "without its KMS key", "it is disabled")
}
