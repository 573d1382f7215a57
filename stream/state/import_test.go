package state_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"

	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/repair"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	replace = state.ImportOptions{Replace: true}
	force   = state.ImportOptions{Replace: true, Force: true}
)

func (r *rig) tryImport(file string, o state.ImportOptions) (state.ImportReport, error) {
	o.Logger = r.config.Logger
	return state.Import(r.Context(), r.client, r.config.Name, strings.NewReader(file), o)
}

// mustImport returns the notes.
func (r *rig) mustImport(file string, o state.ImportOptions) string {
	r.Helper()
	return strings.Join(kit.Must(r.tryImport(file, o))(r).Notes, "\n")
}

// footprint describes all topics and groups.
func (r *rig) footprint() string {
	admin := r.eng.Admin()
	text := fmt.Sprint(kit.Must(admin.Topics(r.Context()))(r), kit.Must(admin.EndOffsets(r.Context()))(r))
	for _, g := range kit.Must(admin.Groups(r.Context()))(r) {
		text += fmt.Sprint(g.Group, g.Generation, g.Offsets)
	}
	return text
}

func (r *rig) wantRefused(file string, o state.ImportOptions, kind error, text string) {
	r.Helper()
	before := r.footprint()
	_, err := r.tryImport(file, o)
	kit.Says(r, err, kind, text)
	kit.Eq(r, "after a refusal", r.footprint(), before)
}

// without returns the lines that do not contain a text.
func without(file, text string) string {
	return strings.Join(slices.DeleteFunc(slices.Collect(strings.Lines(file)), func(l string) bool { return strings.Contains(l, text) }), "")
}

// reporting sums the events, and reports each minute.
func reporting(p *state.Processor) {
	events.Handle(p, func(ctx ctxType, tx *state.Tx, r record) error {
		minutely.Add(tx, r.Key, r.Time, func(n *int64) { *n += r.Value.N })
		recent.Put(tx, r.Key, r.Value.N)
		return addToSum(ctx, tx, r)
	})
	minutely.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
		out.Produce(tx, "", fmt.Sprint(clockTime(w.Start), " ", w.Value))
		return nil
	})
}

// A renamed processor goes on with its positions, its open windows and its expiries.
func TestImportRenames(t *testing.T) {
	everywhere(t, func(r *rig) {
		in := r.start(reporting)
		r.send("a", 1)
		r.settle()
		file := r.export()
		r.wantRefused(file, force, stream.ErrGroupNotEmpty, "processor p is running")
		r.config.Name = "q"
		r.wantRefused(file, force, stream.ErrGroupNotEmpty, "processor p is running")
		kit.Is(r, repair.Delete(r.Context(), r.client, "p"), stream.ErrGroupNotEmpty)
		in.stop()

		before := r.footprint()
		planned := kit.Must(r.tryImport(file, state.ImportOptions{DryRun: true}))(r)
		kit.Eq(r, "after a dry run", r.footprint(), before)
		kit.Eq(r, "the report", kit.Must(r.tryImport(file, state.ImportOptions{}))(r), planned)
		kit.Contains(r, fmt.Sprint(planned), "{3 0 1 [", "--processor p --execute")
		kit.Eq(r, "the offset", kit.Must(r.client.Admin().Groups(r.Context(), "q"))(r)[0].Offsets[firstPartition].Offset, 1)
		kit.Check(r, repair.Delete(r.Context(), r.client, "p"))
		kit.Is(r, repair.Delete(r.Context(), r.client, "p"), stream.ErrUnknownTopic)

		r.sendAt("a", 2, epoch)
		in = r.start(reporting)
		kit.Advance(10 * time.Minute)
		in.wantSums("a:3")
		in.wantTable(recent, "")
		r.wantOut("00:00:00 3")
	})
}

// A correction reaches the old cache, a running reader and a new instance, also after compaction.
func TestImportReplaces(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		in := r.start(reporting)
		r.send("a", 1)
		r.send("b", 2)
		r.settle()
		in.stop()
		reader := r.startReader(script)
		file := r.export()
		r.wantRefused(file, state.ImportOptions{Force: true}, state.ErrImportConflict, "has a state")
		r.wantRefused(file, state.ImportOptions{Replace: true, Drop: []string{"sum"}}, stream.ErrInvalidConfig, `named ["sum"]`)

		for _, value := range []string{"9", "10"} { // the first correction has a mistake
			edited := strings.ReplaceAll(without(without(file, `"b"`), `"shape"`), `"value":1}`, `"value":`+value+"}")
			r.wantRefused(edited, state.ImportOptions{}, state.ErrImportConflict, "has a state")
			report := kit.Must(r.tryImport(edited, state.ImportOptions{Replace: true, Drop: []string{recent.Name}}))(r)
			kit.Eq(r, "the report", report, state.ImportReport{Entries: 2, Dropped: 1, Positions: 1})
		}
		kit.Check(r, reader.CatchUp(r.Context()))
		reader.wantSums("a:10")
		r.compact()
		r.wantLedger("a:10")
		in = r.start(reporting)
		in.wantTable(recent, "")
		kit.Advance(5 * time.Minute)
		r.wantOut("00:00:00 10")
		kit.Eq(r, "format", r.format(), form.FirstFormat)
		kit.Eq(r, "errors", r.log.Count("level=ERROR"), 0)
	})
}

func TestImportOfAPassedExport(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.countThree()
		file := r.export()
		r.wantTotal(7) // a start alone does not pass it
		r.mustImport(file, state.ImportOptions{Replace: true, DryRun: true})
		r.config.Name = "q"
		r.mustImport(file, state.ImportOptions{DryRun: true})

		r.config.Name = "p"
		r.send("a", 8)
		in := r.start(summing)
		r.settle()
		kit.Check(r, in.Erase(r.Context(), "b"))
		in.stop()
		r.wantRefused(file, replace, state.ErrImportConflict, "not an export of the present state")
		r.wantRefused(`{"key":"a","value":1}`, state.ImportOptions{Replace: true, Table: "sums"}, state.ErrImportConflict, "would be lost")
		r.config.Name = "q"
		r.wantRefused(file, state.ImportOptions{}, state.ErrImportConflict, "has committed changes")
		kit.Contains(r, r.mustImport(file, state.ImportOptions{Recompute: true, Drop: []string{sums.Name}, DryRun: true}), "lacks the last", "erase them again")
		r.config.Name = "p"
		kit.Contains(r, r.mustImport(file, force), "handled again", "erase them again")
		r.wantTotal(15)
	})
}

func TestImportSparesOtherGroups(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.countThree()
		file := r.export()
		r.config.Name = "consumers"
		kit.Check(r, r.eng.Admin().SetOffsets(r.Context(), "consumers", stream.Offsets{firstPartition: {Offset: 1}}))
		r.wantRefused(file, state.ImportOptions{}, state.ErrImportConflict, "consumer group")
		kit.Is(r, repair.Delete(r.Context(), r.client, "consumers"), stream.ErrUnknownTopic)
		r.mustImport(file, force)
		r.wantTotal(7)

		r.config.Name = "jobs"
		queue := kit.Must(r.eng.NewQueue(r.Context(), stream.QueueConfig{Group: "jobs", Topics: []string{events.Topic}}))(r)
		kit.Check(r, queue.Close(r.Context()))
		r.wantRefused(file, force, stream.ErrInconsistentProtocol, "queue")
	})
}

func TestImportRecomputes(t *testing.T) {
	everywhere(t, func(r *rig) {
		limits := state.Table[int64]{Name: "limits"}
		in := r.start(reporting)
		in.mustUpdate(func(tx *state.Tx) { limits.Put(tx, "a", 5) })
		r.send("a", 1)
		r.send("a", 2)
		kit.Advance(5 * time.Minute)
		in.stop()
		kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{firstPartition: 1}))

		o := state.ImportOptions{Replace: true, Keep: []string{limits.Name}}
		r.wantRefused(r.export(), o, stream.ErrInvalidConfig, "needs --recompute")
		o.Recompute = true
		r.wantRefused(r.export(), state.ImportOptions{Replace: true, Recompute: true}, state.ErrImportConflict, `["sums" "limits"]`)
		r.wantRefused(r.export(), o, state.ErrImportConflict, `what becomes of ["sums"]`)
		o.Drop = []string{sums.Name, limits.Name}
		r.wantRefused(r.export(), o, stream.ErrInvalidConfig, "a name in common")
		o.Drop = []string{sums.Name, "a timer without entries"}
		kit.Contains(r, r.mustImport(r.export(), o), "events-0: the oldest records have been removed")
		in = r.start(reporting)
		kit.Advance(5 * time.Minute)
		in.wantSums("a:2")
		in.wantTable(limits, "a:5")
		r.wantOut("00:00:00 3", "00:00:00 2")
	})
}

// A dead letter that was produced again is in the input twice, so an import asks first. The handler can skip the copy.
func TestImportRecomputesAfterDeadLetters(t *testing.T) {
	everywhere(t, func(r *rig) {
		run := func(rejects, skips func(e record) bool, want string) {
			in := r.start(func(p *state.Processor) {
				events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
					switch {
					case rejects(e):
						return stream.Reject(errBroken)
					case skips(e):
						return nil
					}
					return addToSum(ctx, tx, e)
				})
			})
			r.settle()
			in.wantSums(want)
			in.stop()
		}
		always, never := func(record) bool { return true }, func(record) bool { return false }
		isReturned := func(e record) bool { return errorHeader(stream.Record{Headers: e.Headers}, "offset") != "" }
		r.send("a", 1)
		run(always, never, "")
		r.sendTo(nil, 0, stream.Record{Key: []byte("a"), Value: r.read("p.dead")[0].Value, Headers: r.read("p.dead")[0].Headers})
		run(never, never, "a:1")

		o := state.ImportOptions{Replace: true, Recompute: true, Drop: []string{sums.Name}}
		for range 2 { // the second export counts no dead letter, but the input is the same
			o.AllowReturned = false
			r.wantRefused(r.export(), o, state.ErrImportConflict, "--allow-returned")
			o.AllowReturned = true
			r.mustImport(r.export(), o)
			run(never, isReturned, "a:1")
		}
	})
}

// Positions that mean nothing here are never guessed, and the notes lead on.
func TestImportOfForeignPositions(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.countThree()
		file := r.export()
		r.send("a", 100)
		kit.Contains(r, r.mustImport(strings.ReplaceAll(file, `"offset":3`, `"offset":9`), replace), "after the end", "moves from 3 to 4")
		r.send("a", 8)
		r.wantTotal(15)
		kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{firstPartition: 4}))
		kit.Contains(r, r.mustImport(file, force), "have been removed")
		r.wantRefusal("were removed before they were read")

		kit.Check(r, r.eng.Admin().DeleteTopic(r.Context(), events.Topic))
		r.send("a", 8)
		r.send("a", 16)
		kit.Contains(r, r.mustImport(file, force), "a topic that is not here")
		r.wantRefusal("created again")
		r.mustImport(without(file, `"input"`), replace)
		r.wantTotal(31)

		// This is what a move leaves.
		_, id, _ := strings.Cut(file, `"topic_id":"`)
		moved := stream.OffsetMetadata{Offset: 1, Metadata: form.Position{Offset: 3, TopicID: id[:32]}.Metadata()}
		kit.Check(r, r.eng.Admin().SetOffsets(r.Context(), "p", stream.Offsets{firstPartition: moved}))
		r.mustImport(file, force)
		r.wantTotal(23)
	})
}

func TestImportWithAnotherClock(t *testing.T) {
	for name, o := range map[string]state.ImportOptions{"reset": {ResetClock: true}, "set": {Clock: epoch}} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				var clock wrongClock
				r.openOn(vfs.NewSim(1), stream.Options{WallClock: clock.now})
				in := r.start(reporting)
				for _, ahead := range []time.Duration{0, 30 * day, 0} {
					clock.set(ahead)
					r.send("a", 1)
					kit.Advance(2 * time.Minute)
				}
				kit.Contains(r, fmt.Sprint(r.metrics().Err), "--reset-clock")
				in.stop()

				file := r.export()
				r.wantRefused(strings.Replace(file, `"clock":"2000-01-31`, `"clock":"2000-01-01`, 1), replace, stream.ErrInvalidRecord, "line 2")
				r.wantRefused(file, state.ImportOptions{Clock: epoch.Add(day)}, stream.ErrInvalidConfig, "in the future")
				o.Replace = true
				kit.Contains(r, r.mustImport(file, o), "1 keys, windows and timers keep their due times")
				in = r.start(reporting)
				kit.Advance(5 * time.Minute)
				in.wantSums("a:3")
				r.wantOut("00:00:00 1", "00:02:00 1", "00:04:00 1")
				kit.Check(r, r.metrics().Err)
				kit.Eq(r, "the newest record", r.metrics().Inputs[events.Topic].Newest, epoch.Add(4*time.Minute))
			})
		})
	}
}

// A new clock also undoes a drain, and what a join has closed.
func TestImportResetsAllMarks(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.mustImport(string(kit.Must(os.ReadFile("testdata/export-1.jsonl"))(r)), state.ImportOptions{ResetClock: true})
		file := r.export()
		for _, mark := range []string{`closed"`, `"drain"`, `"off"`, `"newest"`} {
			kit.Eq(r, mark, strings.Count(file, mark), 0)
		}
		kit.Eq(r, "format", r.format(), form.TimeFormat)
		r.mustImport(file, state.ImportOptions{Replace: true, Drop: []string{"j"}})
		kit.Eq(r, "lines of the join", strings.Count(r.export(), "join"), 0)
	})
}

func TestImportOfFilesAsPeopleSaveThem(t *testing.T) {
	onEngine(t, func(r *rig) {
		const rows = `{"key":"é","value":1}` + "\n" + `{"key":7,"value":2}` + "\n"
		for _, file := range []string{
			rows, strings.TrimSpace(rows), "\ufeff" + rows + "\x1a", strings.ReplaceAll(rows, "\n", " \r\n\r\n\t"), strings.ReplaceAll(rows, "\n", "\r"),
			kit.Must(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(rows))(r),
			strings.NewReplacer("{", "{\n  ", ",", ",\n  ", ":", ": ", "}", "\n}", "é", `\u00e9`).Replace(rows),
		} {
			r.mustImport(file, state.ImportOptions{Table: sums.Name}) // each is a repetition of the first
		}
		r.send("7", 1)
		in := r.start(summing)
		r.settle()
		in.wantSums("7:3 é:1")
	})
}

func TestImportOfBadFiles(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		r.countThree()
		file := r.export()
		start := without(file, `"end"`)
		const at = `"2000-01-01T00:00:00Z"`
		for _, bad := range [][2]string{
			{`{"table":"sums","key":"a","value":1}`, `an earlier line has the key "a"`},
			{`{"table":"t","key":"a","vaule":1}`, `unknown field "vaule"`},
			{`{"table":"t","key":"a"}`, `it needs one of "value"`},
			{`{"table":"t","key":"a","value":1,"text":""}`, `it needs one of "value"`},
			{`{"table":"t","value":1}`, `it has no "key"`},
			{`{"key":"a","value":1}`, `it needs one of "table"`},
			{`{"table":"","key":"a","value":1}`, "a name has"},
			{`{"table":"t","key":["a",7],"value":1}`, "the key's part 7 must be a string"},
			{`{"table":"t","key":1.5,"value":1}`, "1.5 is neither"},
			{`{"table":"t","key":“a”,"value":1}`, "it is not valid JSON"},
			{`{"table":"t","key":"a","value":1}{}`, `"{}" follows`},
			{`{"table":"t","key":"a","value":1`, "it ends in the middle"},
			{"{\"table\":\"t\",\"key\":\"\xe9\",\"value\":1}", "it is not UTF-8"},
			{`{"table":"t","key":"a","due":1700000000,"value":1}`, "1700000000 is not a time"},
			{`{"timer":"t","key":"a","value":1}`, `it has no "due"`},
			{`{"timer":"t","key":"a","due":` + at + `,"wall_clock":true,"value":1}`, "only a table"},
			{`{"window":"t","key":"a","due":` + at + `,"value":1}`, `each window has a "start"`},
			{`{"table":"j\u0000join left","key":"a","value":1}`, "its key does not end"},
			{`{"table":"t","key":"` + strings.Repeat("k", state.MaxKey+1) + `","value":1}`, "its key has"},
			{`{"table":"t","key":"a","text":"` + strings.Repeat("v", state.MaxValue+1) + `"}`, "its value has"},
			{strings.Repeat("[", 9<<20), "it has more than"},
			{`{"input":"events","partition":0,"offset":1}`, "an earlier line has events-0"},
			{`{"input":"events","partition":1}`, "an input needs"},
			{`{"clock":null}`, "an earlier line has the clock"},
			{"\x1f\x8b\x08", "it is compressed"},
			{file, "a second export"},
		} {
			r.wantRefused(start+bad[0]+"\n"+`{"end":true}`, force, stream.ErrInvalidRecord, "line 5: "+bad[1])
		}
		r.wantRefused(start, force, stream.ErrInvalidRecord, "line 4: the file is cut")
		r.wantRefused(file+`{"table":"t","key":"a","value":1}`, force, stream.ErrInvalidRecord, "line 6: it comes after")
		r.wantRefused(bodyOf(file), force, stream.ErrInvalidRecord, "line 1: an export begins")
		r.wantRefused("\n", state.ImportOptions{Table: "t"}, stream.ErrInvalidRecord, "empty")
		r.wantRefused(file, state.ImportOptions{Table: "t"}, stream.ErrInvalidRecord, "line 1: it belongs to an export")
		r.wantRefused(`{"runnel_export":4,"shards":4}`, force, stream.ErrUnsupported, "format 4")
		_, err := state.Import(r.Context(), r.client, "p", io.MultiReader(strings.NewReader(file[:300]), brokenFile{}), force)
		kit.Is(r, err, errBroken)
		for length := range len(file) - 1 {
			kit.Is(r, export.Read(strings.NewReader(file[:length]), "", func(export.Line) error { return nil }), stream.ErrInvalidRecord)
		}
	})
}

// dying is a client whose process is killed at one of its commits, which leaves that transaction open.
type dying struct {
	stream.Client
	commitsLeft int
	canAbort    bool
}

type dyingProducer struct {
	stream.Producer
	client *dying
}

type dyingTxn struct {
	stream.Txn
	producer dyingProducer
}

func (c *dying) NewProducer(ctx ctxType, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return dyingProducer{p, c}, err
}

func (p dyingProducer) Begin(ctx ctxType) (stream.Txn, error) {
	txn, err := p.Producer.Begin(ctx)
	return dyingTxn{txn, p}, err
}

func (dyingProducer) Close(ctxType) error { return nil }

func (t dyingTxn) Abort(ctx ctxType) error {
	if !t.producer.client.canAbort {
		return nil
	}
	return t.Txn.Abort(ctx)
}

func (t dyingTxn) Commit(ctx ctxType) error {
	if t.producer.client.commitsLeft == 0 {
		return errors.Join(errBroken, t.producer.Flush(ctx))
	}
	t.producer.client.commitsLeft--
	return t.Txn.Commit(ctx)
}

// largeRows returns six lines that need two transactions.
func largeRows() string {
	var rows strings.Builder
	for i := range 6 {
		fmt.Fprintf(&rows, `{"table":"blobs","key":%d,"text":"%s"}`+"\n", i, strings.Repeat("v", state.MaxValue))
	}
	return rows.String()
}

// An import that is killed at any commit shows no part of itself, and the next one leaves nothing of it.
func TestImportIsAllOrNothing(t *testing.T) {
	kit.Slow(t)
	large := largeRows() + `{"key":"half","value":1}`
	for commits := range 4 {
		t.Run(fmt.Sprint(commits), func(t *testing.T) {
			everywhere(t, func(r *rig) {
				r.book("old")
				reader := r.startReader(script)
				_, err := state.Import(r.Context(), &dying{Client: r.connect(), commitsLeft: commits}, "p", strings.NewReader(large),
					state.ImportOptions{Table: sums.Name, Replace: true, Force: true})
				kit.Says(r, err, errBroken, "repeat it")
				kit.Advance(time.Second)
				if commits == 0 {
					reader.wantSums("old:1")
					return
				}
				if commits > 1 { // otherwise the next import meets the open transaction
					kit.Says(r, r.start(summing).wait(), fault.ErrImporting, "runnel state import")
					kit.Says(r, reader.viewForAMinute(), context.DeadlineExceeded, "has not finished")
					kit.Check(r, look.History(r.Context(), r.client, "p", look.Under("half"), nil, func(look.Change) error { return errBroken }))
					for _, o := range []state.ExportOptions{{}, {AcceptLoss: true}} {
						_, err = r.tryExport(o)
						kit.Is(r, err, fault.ErrImporting)
					}
				}
				r.mustImport(`{"key":"new","value":2}`, state.ImportOptions{Table: sums.Name})
				reader.wantSums("new:2")
				r.start(script).wantSums("new:2")
			})
		})
	}
}

// A failed import leaves no open transaction for which a reader would wait.
func TestFailedImportAborts(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.book("a")
		file := r.export()
		_, err := state.Import(r.Context(), &dying{Client: r.connect(), canAbort: true}, "p", strings.NewReader(file), replace)
		kit.Is(r, err, errBroken)
		began := time.Now()
		kit.Eq(r, "the state", r.export(), file)
		kit.Eq(r, "the export has waited", time.Since(began) > 5*time.Second, false)
	})
}

func TestImportOnAFullDisk(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.countThree()
		file := r.export()
		lift := streamtest.FillDisk(r, r.eng)
		_, err := r.tryImport(file, replace)
		kit.Is(r, err, stream.ErrDiskFull)
		lift()
		r.mustImport(file, replace)
		r.wantTotal(7)
	})
}

// The heap does not follow the size of an import or an export.
func TestImportAndExportInBoundedMemory(t *testing.T) {
	kit.LongOnly(t, "it writes 500 MB")
	const keys, limit = 1_000_000, 200 << 20
	eng := kit.Must(stream.Open(t.TempDir(), nil))(t)
	defer eng.Close()
	before := kit.LiveHeap()
	reports := 0
	watch := func(stage string, _, _ int64) {
		reports++
		if reports%25 != 0 {
			return
		}
		if grown := kit.LiveHeap() - before; grown > limit {
			t.Errorf("%s: the heap has grown by %d MiB", stage, grown>>20)
		}
	}
	rows, w := io.Pipe()
	defer rows.Close()
	go func() {
		defer w.Close()
		for i := range keys {
			fmt.Fprintf(w, `{"key":%d,"text":"%500d"}`+"\n", i, i)
		}
	}()
	report := kit.Must(repair.Import(t.Context(), eng, "p", rows, repair.Options{Table: "t"}, watch))(t)
	kit.Eq(t, "entries", report.Entries, keys)
	snapshot := kit.Must(look.Open(t.Context(), eng, "p", look.Options{Progress: watch}))(t)
	defer snapshot.Close()
	kit.Check(t, export.Write(t.Context(), io.Discard, snapshot, watch))
}

// Damage neither counts as an empty state, nor as a source that has gone on.
func TestImportBesideDamage(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.book("a")
		file := r.export()
		r.book("b")
		r.loseOldest("b")
		r.config.Name = "q"
		kit.Contains(r, r.mustImport(file, state.ImportOptions{}), "lacks the last")

		r.config.Name = "p"
		r.deleteStateTopic()
		r.settleLedger()
		r.config.Name = "q"
		r.mustImport(file, state.ImportOptions{}) // the source has started empty
		r.config.Name = "p"
		streamtest.ProduceRecords(r, r.eng, stateTopic, stream.Record{Key: []byte(form.Key(form.KindTable, "t", "")), Value: []byte{0}})
		r.wantRefused(file, state.ImportOptions{}, state.ErrImportConflict, "has a state")
		streamtest.ProduceRecords(r, r.eng, stateTopic, stream.Record{Key: []byte(form.CheckpointKey), Value: []byte("?")})
		r.wantRefused(file, force, stream.ErrCorrupt, "runnel state delete")
	})
}

// A group that has outlived its state topic can be deleted, or get the state back.
func TestImportBesideAnOrphanedGroup(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.countThree()
		file := r.export()
		r.deleteStateTopic()
		r.setOffset(1)
		r.mustImport(file, state.ImportOptions{})
		r.deleteStateTopic()
		kit.Check(r, repair.Delete(r.Context(), r.client, "p"))
		r.wantTotal(7)
	})
}

// A tombstone would keep the name of an erased key in the log for longer.
func TestImportDeletesOnlyLiveKeys(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.book("a")
		in := r.start(script)
		in.mustUpdate(func(tx *state.Tx) { sums.Delete(tx, "a") })
		in.stop()
		before := len(r.read(stateTopic))
		r.mustImport(r.export(), replace)
		kit.Eq(r, "new records, which are the checkpoints", len(r.read(stateTopic))-before, 2)
	})
}

func TestImportFindsADistantRepetition(t *testing.T) {
	onEngine(t, func(r *rig) {
		file := `{"table":"blobs","key":"z","value":1}` + "\n" + largeRows() + `{"table":"blobs","key":0,"value":1}`
		r.wantRefused(file, state.ImportOptions{Table: sums.Name}, stream.ErrInvalidRecord, "line 8: an earlier line")
	})
}

func TestImportEndsWhenAnInstanceStarts(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		_, err := repair.Import(r.Context(), r.client, "p", strings.NewReader(largeRows()), repair.Options{Table: sums.Name},
			func(stage string, _, _ int64) {
				if stage == "writing the state" {
					kit.Is(r, r.start(summing).wait(), fault.ErrImporting)
				}
			})
		kit.Says(r, err, stream.ErrFenced, "has started meanwhile")
	})
}

// An import that is cancelled leaves no transaction for which readers would wait.
func TestImportIsCancelled(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		_, err := repair.Import(ctx, r.client, "p", strings.NewReader(largeRows()), repair.Options{Table: sums.Name},
			func(string, int64, int64) { cancel() })
		kit.Says(r, err, context.Canceled, "repeat it")
		began := time.Now()
		_, err = r.tryExport(state.ExportOptions{})
		kit.Is(r, err, fault.ErrImporting)
		kit.Eq(r, "has waited", time.Since(began) > 10*time.Second, false)
	})
}
