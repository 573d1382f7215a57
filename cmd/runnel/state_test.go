package main

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var shopTotals = state.Table[int64]{Name: "totals"}

// startShop runs a processor that has each kind of collection, key and value.
func startShop(t *testing.T, c stream.Client) (stop func()) {
	p := kit.Must(state.New(c, state.Config{Name: "shop", Logger: slog.New(slog.DiscardHandler)}))(t)
	hourly, reminders := state.Window[int]{Name: "hourly", Size: time.Hour}, state.Timer[string]{Name: "reminders"}
	hourly.Handle(p, func(context.Context, *state.Tx, state.Windowed[int]) error { return nil })
	reminders.Handle(p, func(context.Context, *state.Tx, state.Due[string]) error { return nil })
	paid := state.Join[int, int]{Name: "paid", Within: time.Hour}
	orders, _ := paid.Handle(p, func(context.Context, *state.Tx, state.Joined[int, int]) error { return nil })
	stop = streamtest.Go(t, p.Run)

	kit.Check(t, p.Update(t.Context(), func(ctx context.Context, tx *state.Tx) error {
		for _, key := range []string{"ann", "anna", "bob", "gone"} {
			shopTotals.Put(tx, key, 5)
		}
		for n := range int64(3) {
			state.Table[[]int64]{Name: "postings"}.Put(tx, state.Key("ann", state.Number(n)), []int64{n, -n})
		}
		for _, text := range []string{"", "=1+1", `"a;=1"`, "-5", "a\xff", "\x1b[2J", `["x"]`, "\"\u202e\"", "[1,\t2]", state.Key("b", "\xff")} {
			state.Table[[]byte]{Name: "odd", Codec: stream.BytesCodec()}.Put(tx, text, []byte(text))
		}
		hourly.Add(tx, "ann", testTime, func(sum *int) { *sum = 3 })
		reminders.Set(tx, "ann", testTime.Add(48*time.Hour), "pay")
		return orders.Add(ctx, tx, "ann", testTime, 17)
	}))
	kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		shopTotals.Put(tx, "ann", 12)
		shopTotals.Delete(tx, "gone")
		return nil
	}))
	return stop
}

func fillShop(t *testing.T, e *stream.Engine) { startShop(t, e)() }

// ownTemporaryDirectory fails the test if it leaves a temporary file behind.
func ownTemporaryDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir)
	t.Cleanup(func() { kit.Eq(t, "temporary files", len(kit.Must(os.ReadDir(dir))(t)), 0) })
}

// useServers makes all later command lines use --servers in place of $DIR.
func (f *fixture) useServers() *fixture {
	f.dir = "--servers=" + f.broker
	return f
}

// The commands show the same wherever the state is, and whether or not its processor runs.
func TestStateLooks(t *testing.T) {
	kit.Slow(t)
	ownTemporaryDirectory(t)
	replay := func(f *fixture, rewrite bool) {
		f.mask(`(?m)^\d+ +|"offset":\d+`, "N       ")
		f.mask(`T03:00:\d\d\.\d+Z`, "T03:00:00.000Z")
		f.mask(`! .*so only the logs are read.*\n`, "")
		f.mask(`("commits":|Z,)\d+,`, "${1}N,")
		f.replay("state", rewrite)
	}
	for _, m := range []mode{closed, socket, beside} {
		t.Run(string(m), func(t *testing.T) { replay(newFixture(t, m, fillShop), *update && m == closed) })
	}
	t.Run("running", func(t *testing.T) {
		replay(newFixture(t, socket, func(t *testing.T, e *stream.Engine) { startShop(t, e) }), false)
	})
	onEachServer(t, func(t *testing.T, isKafka bool) { replay(newServers(t, isKafka, fillShop).useServers(), false) })
}

// A processor whose state does not add up is reported, and the others are listed.
func TestStateListPassesDamage(t *testing.T) {
	f := newFixture(t, socket, func(t *testing.T, e *stream.Engine) {
		fillShop(t, e)
		fillCounter(t, e)
		loseKey(t, e, "counts", "all")
	})
	f.expect("state $DIR", exitDamage, "meter      unreadable", "totals", "'runnel state export")
	f.expect("state history $DIR meter --key all", 0, "counts")
}

// Each key is read back as it is shown, and shows no character that a terminal or a spreadsheet acts on.
func FuzzStateKey(f *testing.F) {
	for _, key := range []string{"", "ann", `\N`, "$'a'", " =1", "@a", "[a]", "a\x00", "\x00\x01@", "\xff\x00\u202e", "\x01\x01\x00\t\x7f"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		text := (&statePrinter{isCSV: true}).text(key)
		kit.Eq(t, text, kit.Must(parseStateKey(text))(t), key)
		kit.Eq(t, "escaped", notation.Escape(text), text)
		kit.Eq(t, "begins a formula", strings.ContainsAny(text[:1], "=+-@ "), false)
	})
}

// loseKey changes the state topic of the processor meter behind its back, so that it no longer adds up.
func loseKey(t *testing.T, e *stream.Engine, table, key string) {
	streamtest.ProduceRecords(t, e, "_runnel_state.meter", stream.Record{Key: []byte(form.Key(form.KindTable, table, key))})
}

// Each of these mistakes gets an error that names it.
func TestStateRefusals(t *testing.T) {
	f := newFixture(t, closed, func(t *testing.T, e *stream.Engine) {
		fillShop(t, e)
		begun := form.Checkpoint{Format: form.FirstFormat, Number: 100, ID: 1, IsImporting: true}
		streamtest.ProduceRecords(t, e, "_runnel_state.shop", stream.Record{Key: []byte(form.CheckpointKey), Value: begun.Encode()})
	})
	for _, c := range []struct{ line, stdin, want string }{
		{"list $DIR --brief", "", "import"},
		{"get $DIR shop --key []", "", "the key has no part"},
		{"delete $DIR shp", "", "only of shop"},
		{"export $DIR shop --file $TMP/missing/export", "", "cannot write"},
		{"import $DIR bank --clock soon", "", `"soon"`},
		{"import $DIR bank --table t --value-field v", "", "needs --key-field"},
		{"import $DIR bank --table t --key-field id", `{"id":1,"name":"Ren` + "\xe9" + `"}`, "line 1: the row is not UTF-8"},
	} {
		kit.Contains(t, f.record("state "+c.line, c.stdin), c.want, "exit status")
	}
}
