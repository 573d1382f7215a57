package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestStateChanges(t *testing.T) {
	kit.Slow(t)
	ownTemporaryDirectory(t)
	replay := func(f *fixture, rewrite bool) {
		f.mask(`--servers BROKER`, "DIR")
		f.mask(`[\d.]+ KiB`, "SIZE")
		f.mask(`Z  \d`, "Z  N") // commits
		f.replay("state.changes", rewrite)
	}
	for _, m := range []mode{closed, socket} {
		t.Run(string(m), func(t *testing.T) { replay(newFixture(t, m, fillShop), *update && m == closed) })
	}
	onEachServer(t, func(t *testing.T, isKafka bool) { replay(newServers(t, isKafka, fillShop).useServers(), false) })
}

func TestStateImportsRows(t *testing.T) { newFixture(t, socket, nil).transcript("state.rows") }

// feed runs a command that must succeed, and returns its standard output.
func (f *fixture) feed(line, stdin string) string {
	f.t.Helper()
	stdout, stderr, status := f.run(line, stdin)
	if status != 0 {
		f.t.Fatalf("%s: exit status %d:\n%s", line, status, stderr)
	}
	return stdout
}

// What export and scan print can be imported into a new directory, with all bytes.
func TestStateOutputCanBeImported(t *testing.T) {
	f := newFixture(t, socket, fillShop)
	exported := f.feed("state export $DIR shop", "")
	f.feed("state import $TMP/new shop --dry-run", exported)
	f.expect("state $TMP/new", exitError, "there is no directory")
	f.feed("state import $TMP/new shop --file -", exported)
	kit.Eq(t, "entries", f.feed("state scan $TMP/new shop", ""), f.feed("state scan $DIR shop", ""))

	for _, table := range []string{"odd", "postings"} {
		rows := f.feed("state scan $DIR shop --csv --table "+table, "")
		f.feed(fmt.Sprintf("state import $DIR %s --table %[1]s", table), rows)
		kit.Eq(t, "rows", f.feed("state scan $DIR --csv "+table, ""), rows)
	}
}

// Rows that are larger than all buffers cross the socket, and a program decodes them. A bad line among them changes nothing.
func TestImportedRowsDecode(t *testing.T) {
	kit.Slow(t)
	type account struct {
		ID, Cents int64
		Zip       string
		Open      bool
	}
	var rows strings.Builder
	for id := range 5000 {
		fmt.Fprintf(&rows, "%d\t9007199254740993.00\t%05d\tt\r\n", id, 10*id)
	}
	f := newFixture(t, socket, nil)
	const line = "state import $DIR bank --table accounts --columns id,cents,zip,open --key-column id:number --text-columns zip"
	kit.Contains(t, f.record(line, "1\t1\t1\tf\n"+rows.String()), "line 3", "exit status 2")
	f.feed(line, rows.String())
	kit.Eq(t, "exported", strings.Count(f.feed("state export $DIR bank", ""), `"accounts"`), 5000)

	p := kit.Must(state.New(f.engine, state.Config{Name: "bank", Logger: slog.New(slog.DiscardHandler)}))(t)
	streamtest.Go(t, p.Run)
	kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		got, _ := state.Table[account]{Name: "accounts"}.Get(tx, state.Number(4999))
		kit.Eq(t, "account", got, account{4999, 9007199254740993, "49990", true})
		return nil
	}))
	kit.Contains(t, f.record(line+" --replace --force", rows.String()), "processor bank is running")
	f.expect("state delete $DIR bank --execute", exitError, "processor bank is running")
}

// Ctrl-C ends an import that waits for input, and leaves nothing.
func TestStateImportIsInterrupted(t *testing.T) {
	ownTemporaryDirectory(t)
	f := newFixture(t, closed, nil)
	r, w := io.Pipe()
	defer w.Close()
	_, interrupt := f.background("state import $TMP/new bank --table t", r)
	kit.Must(io.WriteString(w, `{"key":"a","value":1}`+"\n"))(t)
	kit.Eq(t, "status", interrupt(), exitInterrupted)
	_, err := os.Stat(filepath.Join(f.tmp, "new"))
	kit.Is(t, err, os.ErrNotExist)
}

// Plain rows have no last line, so only the error of a read shows that some are missing.
func TestStateImportReportsAFailedRead(t *testing.T) {
	f := newFixture(t, closed, nil)
	const row = `{"key":"a","value":1}` + "\n"
	for _, c := range []struct{ flags, before string }{
		{"", ""},
		{"--table t", row},
		{"--table t", row + strings.Repeat("\n", 2<<20)}, // more than is read to find the format
	} {
		var out strings.Builder
		input := io.MultiReader(strings.NewReader(c.before), &failingOnce{})
		status := newApp(t.Context(), input, &out, &out).execute(f.args("state import $DIR bank " + c.flags))
		kit.Eq(t, "status", status, exitError)
		kit.Contains(t, out.String(), io.ErrClosedPipe.Error())
	}
	f.expect("state list $DIR bank", exitError, "there is no state")
}

// failingOnce is an empty input whose first read fails.
type failingOnce struct{ hasFailed bool }

func (f *failingOnce) Read([]byte) (int, error) {
	if f.hasFailed {
		return 0, io.EOF
	}
	f.hasFailed = true
	return 0, io.ErrClosedPipe
}

// A pipe, as in --file <(zcat export.gz), has no size and can be read only once.
func TestStateImportReadsAPipeByName(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs /dev/fd")
	}
	f := newFixture(t, closed, fillShop)
	r, w, err := os.Pipe()
	kit.Check(t, err)
	defer r.Close()
	kit.Must(w.WriteString(f.feed("state export $DIR shop", "")))(t)
	kit.Check(t, w.Close())
	f.expect(fmt.Sprint("state import $DIR store --file /dev/fd/", r.Fd()), 0, "store imported")
}

// The members that a closed directory has stored, as after a kill, block neither an import nor a deletion.
func TestStateChangesWithStoredMembers(t *testing.T) {
	for _, line := range []string{"import $DIR shop --replace", "import $DIR store", "delete $DIR shop --execute"} {
		f := newFixture(t, closed, func(t *testing.T, e *stream.Engine) {
			fillShop(t, e)
			config := stream.ConsumerConfig{Group: "shop", InstanceID: "static", Topics: []string{"_runnel_state.shop"}, ManualCommit: true}
			member := kit.Must(e.NewConsumer(t.Context(), config))(t)
			kit.Must(member.Poll(t.Context(), 1))(t)
		})
		f.feed("state "+line, f.feed("state export $DIR shop", ""))
	}
}
