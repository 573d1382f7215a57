package state_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (r *rig) tryExport(o state.ExportOptions) (string, error) {
	var file strings.Builder
	o.Logger = r.config.Logger
	err := state.Export(r.Context(), r.client, r.config.Name, &file, o)
	return file.String(), err
}

func (r *rig) export() string {
	r.Helper()
	return kit.Must(r.tryExport(state.ExportOptions{}))(r)
}

// bodyOf returns an export without its header.
func bodyOf(file string) string {
	_, body, _ := strings.Cut(file, "\n")
	return body
}

// loseOldest removes the first record of the state topic that has the sum of a key, and all before it.
func (r *rig) loseOldest(key string) {
	records := r.read(stateTopic)
	at := slices.IndexFunc(records, func(s stream.Record) bool { return string(s.Key) == form.Key(form.KindTable, sums.Name, key) })
	kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{{Topic: stateTopic}: records[at].Offset + 1}))
}

// book runs a ledger that sets the sum of each key to 1, with a commit for each.
func (r *rig) book(keys ...string) {
	r.Helper()
	ledger := r.start(script)
	defer ledger.stop()
	for _, key := range keys {
		ledger.mustUpdate(func(tx *state.Tx) { sums.Put(tx, key, 1) })
	}
}

// wantLedger checks the sums that the state topic has, without any cache.
func (r *rig) wantLedger(want string) {
	r.Helper()
	reader := r.startReader(script)
	defer reader.stop()
	reader.wantSums(want)
}

// The sample is a released file: it must never change. Each of its lines survives an import, and means what it has meant.
func TestExportOfFormat1(t *testing.T) {
	onEngine(t, func(r *rig) {
		sample := string(kit.Must(os.ReadFile("testdata/export-1.jsonl"))(r))
		r.mustImport(sample, state.ImportOptions{})
		kit.Eq(r, "the next export", bodyOf(r.export()), bodyOf(sample))
		kit.Eq(r, "format", r.format(), form.TimeFormat)

		in := r.start(func(p *state.Processor) {
			minutely.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
				out.Produce(tx, "", fmt.Sprint(w.Key, " ", clockTime(w.Start), " ", w.Value))
				return nil
			})
			alarm.Handle(p, func(_ ctxType, tx *state.Tx, due state.Due[string]) error {
				out.Produce(tx, "", due.Value)
				return nil
			})
			numberJoin{Name: "j", Within: time.Hour}.Handle(p, func(ctxType, *state.Tx, numberPair) error { return nil })
		})
		in.drain()
		r.wantOut("ann 23:59:00 5", "soon", "far")
		kit.Eq(r, "late and dead", []int64{r.metrics().Late, r.metrics().Dead}, []int64{2, 3})
		in.wantSums("ann:9007199254740993 " + state.Key("ann", "x") + ":2")
		in.view(func(v *state.View) {
			want := map[string][]byte{"": {}, "lines": []byte("a\nb"), "\xff": {0, 0xff}}
			kit.Eq(r, "blobs", maps.Collect(blobs.Scan(v, state.Range{})), want)
		})
		in.wantTable(recent, "code:7 seen:1")
		kit.Advance(time.Hour)
		in.wantTable(recent, "seen:1")
	})
}

// Like the sample of format 1, this one must never change.
func TestExportOfFormat3(t *testing.T) {
	onEngine(t, func(r *rig) {
		sample := string(kit.Must(os.ReadFile("testdata/export-3.jsonl"))(r))
		r.mustImport(sample, state.ImportOptions{})
		kit.Eq(r, "the next export", bodyOf(r.export()), bodyOf(sample))
	})
}

// An export beside a busy owner is one committed instant, whether it comes from the owner's cache or from the log.
func TestExportIsOneInstant(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		ledger := r.start(script)
		transfer := func(n int64) {
			ledger.mustUpdate(func(tx *state.Tx) {
				sums.Put(tx, "a", n)
				sums.Put(tx, "z", n)
			})
		}
		for n := int64(1); n < 6; n += 2 {
			transfer(n)
			var file string
			together(2, func(i int) {
				if i == 0 {
					transfer(n + 1)
				} else {
					file = r.export()
				}
			})
			before, after := strings.Count(file, fmt.Sprintf(`"value":%d}`, n)), strings.Count(file, fmt.Sprintf(`"value":%d}`, n+1))
			kit.Eq(r, "sums of one commit", max(before, after), 2)
			r.client = r.connect()
		}
	})
}

type brokenFile struct{}

func (brokenFile) Write([]byte) (int, error) { return 0, errBroken }
func (brokenFile) Read([]byte) (int, error)  { return 0, errBroken }

func TestExportErrors(t *testing.T) {
	onEngine(t, func(r *rig) {
		want := func(o state.ExportOptions, kind error, text string) {
			r.Helper()
			file, err := r.tryExport(o)
			kit.Says(r, err, kind, text)
			kit.Eq(r, "has its last line", strings.Contains(file, `"end"`), false)
		}
		want(state.ExportOptions{}, stream.ErrUnknownTopic, "no processor named p")
		r.ensure(stateTopic, stream.TopicConfig{Cleanup: stream.CleanupCompact})
		want(state.ExportOptions{}, stream.ErrInvalidConfig, "no state")
		r.config.Dir = r.TempDir()
		fromCache := state.ExportOptions{Cache: r.config.Dir}
		want(fromCache, stream.ErrInvalidConfig, "has no cache")
		want(state.ExportOptions{Cache: r.config.Dir, AcceptLoss: true}, stream.ErrInvalidConfig, "either")
		kit.Check(r, os.Mkdir(filepath.Join(r.config.Dir, "p.state"), 0o700))
		want(fromCache, stream.ErrCorrupt, "it is empty")
		r.book("a")
		kit.Is(r, state.Export(r.Context(), r.client, "p", brokenFile{}, state.ExportOptions{}), errBroken)
		in := r.start(script)
		want(fromCache, stream.ErrLocked, "stop it first")
		in.stop()

		disk := vfs.NewDisk()
		defer disk.Close()
		c := kit.Must(cache.Open(disk, vfs.NameOf(filepath.Join(r.config.Dir, "p.state")), 0))(r)
		kit.Check(r, c.Apply(cache.BatchOf(cache.Pair{Key: form.Key(form.KindTable, sums.Name, "a")})))
		c.Close()
		want(fromCache, stream.ErrCorrupt, "does not add up")
	})
}

// A cache mends a topic that has lost records. If it is behind, as after a kill, the topic supplies the rest.
func TestExportFromACache(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a")
		tooOld := r.copyOfCache()
		r.book("b", "c")
		behind := r.copyOfCache()
		r.book("d")
		r.loseOldest("b")
		_, err := r.tryExport(state.ExportOptions{})
		kit.Says(r, err, stream.ErrCorrupt, "--cache CACHE")

		old := kit.Must(r.tryExport(state.ExportOptions{Cache: tooOld}))(r)
		kit.Eq(r, "keys of a cache from before the gap", strings.Count(old, `"key"`), 1)
		kit.Eq(r, "warnings", r.log.Count("may lack the last commits"), 1)
		r.wantRefused(old, replace, state.ErrImportConflict, "the file lacks the last 5 commits")

		files := kit.Must(filepath.Glob(behind + "/*/*"))(r)
		file := kit.Must(r.tryExport(state.ExportOptions{Cache: behind}))(r)
		kit.Eq(r, "the cache's files", kit.Must(filepath.Glob(behind+"/*/*"))(r), files)
		r.mustImport(file, replace)
		r.wantLedger("a:1 b:1 c:1 d:1")
	})
}

func TestExportAcceptsLoss(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.book("a", "b")
		r.loseOldest("a")
		streamtest.ProduceRecords(r, r.eng, stateTopic,
			stream.Record{Key: []byte(form.Key(form.KindTable, sums.Name, "c")), Value: []byte("no entry")})
		file := kit.Must(r.tryExport(state.ExportOptions{AcceptLoss: true}))(r)
		kit.Contains(r, r.log.String(), "the state is not whole", "is left out")
		r.mustImport(file, replace)
		r.wantLedger("b:1")
	})
}

// Temporary copies do not outlast their call, nor the next call if their process was killed. Without a place for them, memory serves.
func TestExportLeavesNoFiles(t *testing.T) {
	temp := t.TempDir()
	t.Setenv("TMPDIR", temp)
	t.Setenv("TMP", temp)
	inBubble(t, false, func(r *rig) {
		kit.Check(r, os.MkdirAll(filepath.Join(temp, "runnel-state-1", "scratch.state"), 0o700))
		r.book("a")
		file := r.export()
		r.mustImport(file, replace)
		r.wantRefused("{", replace, stream.ErrInvalidRecord, "line 1")
		kit.Check(r, os.Remove(temp))
		kit.Eq(r, "the export through memory", bodyOf(r.export()), bodyOf(file))
		kit.Eq(r, "warnings", r.log.Count("set TMPDIR"), 1)
	})
}

// All bytes of names, keys and values survive a line, and so do all times.
func FuzzExportedEntry(f *testing.F) {
	deep := strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000)
	for _, text := range []string{"", "null", " 1", "{ \"<\": 1.0}", "[1,\n2]", "\"\xff\"", "a\x00\x01\x01", "\x00\x01@", "\u202e\ufeff\\", deep} {
		f.Add(text[:min(len(text), 100)], []byte(text), int64(len(text)-4)<<46)
	}
	f.Fuzz(func(t *testing.T, key string, value []byte, at int64) {
		at %= form.Farthest
		want := look.Entry{Kind: form.KindWindow, Name: "w" + key, Key: key, Start: at, Due: at + 1, Value: value}
		if len(want.Name) > form.MaxName || len(value) > form.MaxValue || want.HasJoinKeys() {
			t.Skip()
		}
		var got look.Entry
		kit.Check(t, export.Read(bytes.NewReader(export.AppendEntry(nil, want)), "t", func(line export.Line) error {
			got = *line.Entry
			return nil
		}))
		kit.Eq(t, "the entry", fmt.Sprint(got), fmt.Sprint(want))
	})
}

// Any file is read, or refused with an error that a terminal can show.
func FuzzReadExport(f *testing.F) {
	f.Add(kit.Must(os.ReadFile("testdata/export-1.jsonl"))(f), "")
	f.Add([]byte("{\r\n \"key\": [1, null],\r \"\x1b\": 2\n}"), "t")
	f.Fuzz(func(t *testing.T, file []byte, table string) {
		err := export.Read(bytes.NewReader(file), table, func(export.Line) error { return nil })
		if err != nil && !errors.Is(err, stream.ErrUnsupported) {
			kit.Is(t, err, stream.ErrInvalidRecord)
			kit.Eq(t, "has control characters", strings.ContainsFunc(err.Error(), kafka.IsControl), false)
		}
	})
}

// The cache of an instance that has not run since a deletion is not mixed with the new topic.
func TestExportFromTheCacheOfAnotherTopic(t *testing.T) {
	onEngine(t, func(r *rig) {
		dir := r.TempDir()
		r.config.Dir = dir
		r.book("old")
		r.config.Dir = ""
		r.deleteStateTopic()
		r.book("a", "b", "c")
		kit.Contains(r, kit.Must(r.tryExport(state.ExportOptions{Cache: dir}))(r), `"old"`)
		kit.Contains(r, r.log.String(), "its last 10 minutes")
	})
}

// A reader in the exporting program may be behind the log, and the export is not.
func TestExportThroughAReader(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		r.book("a")
		r.startReader(script).wantSums("a:1")
		for n := range 10 {
			line := fmt.Sprintf(`"key":"a","value":%d}`, n)
			r.mustImport("{"+line, state.ImportOptions{Table: sums.Name, Replace: true, Force: true})
			kit.Contains(r, r.export(), line)
		}
	})
}

// Tools hide an expired key as a View does, although no owner has deleted it.
func TestLookHidesExpiredKeys(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.mustImport(`{"key":"a","due":"2000-01-01T00:01:00Z","wall_clock":true,"value":1}`, state.ImportOptions{Table: "t"})
		for _, want := range []int64{1, 0} {
			s := kit.Must(look.Open(r.Context(), r.client, "p", look.Options{}))(r)
			kit.Eq(r, "keys", kit.Must(s.Count(r.Context(), look.Collection{Kind: form.KindTable, Name: "t"}, 0))(r), want)
			s.Close()
			kit.Advance(time.Minute)
		}
	})
}
