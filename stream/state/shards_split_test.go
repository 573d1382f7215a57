package state_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	daily    = state.Window[int64]{Name: "daily", Size: day}
	reminder = state.Timer[int64]{Name: "reminder"}           // by key and N
	numbers  = state.Table[int64]{Name: "numbers", Keep: day} // by N, which tells no shard
)

// everything has each kind of state. It drops an event whose N it has seen.
func everything(p *state.Processor) {
	left, right := state.Join[int64, int64]{Name: "pairs", Within: time.Hour}.Handle(p,
		func(_ ctxType, tx *state.Tx, j state.Joined[int64, int64]) error {
			out.Produce(tx, "", fmt.Sprint("pair ", j.Left, j.Right))
			return nil
		})
	events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
		n := e.Value.N
		if _, isRepeated := numbers.Get(tx, fmt.Sprint(n)); isRepeated {
			return nil
		}
		numbers.Put(tx, fmt.Sprint(n), 1)
		daily.Add(tx, e.Key, e.Time, func(sum *int64) { *sum += n })
		reminder.Set(tx, state.Key(e.Key, state.Number(n)), e.Time.Add(time.Hour), n)
		return errors.Join(left.Add(ctx, tx, e.Key, e.Time, n), right.Add(ctx, tx, e.Key, e.Time, n), addToSum(ctx, tx, e))
	})
	daily.Handle(p, printWindow)
	reminder.Handle(p, func(_ ctxType, tx *state.Tx, due state.Due[int64]) error {
		total, _ := sums.Get(tx, state.Parts(due.Key)[0])
		out.Produce(tx, "", fmt.Sprint("reminder ", due.Value, total))
		return nil
	})
}

func splitInto(shards int) state.ImportOptions {
	return state.ImportOptions{
		Replace: true, Shards: shards,
		ByKey: []string{sums.Name, daily.Name, "pairs"}, ByFirstPart: []string{reminder.Name}, Copy: []string{numbers.Name},
	}
}

// sendNumbers sends the events with an N below count, for ten keys in turn.
func (r *rig) sendNumbers(count int) {
	var records []stream.Record
	for n := range count {
		records = append(records, eventRecord(fmt.Sprint("k", n%10), int64(n), time.Now()))
	}
	streamtest.ProduceRecords(r, r.eng, events.Topic, records...)
}

func (r *rig) runToEnd(shards int) {
	r.Helper()
	m := r.startShards(shards, everything)
	m.catchUp()
	r.settle()
	m.run.stop()
}

// A processor that grows to 4 and to 8 shards gives the results of one that never does. A reader follows it throughout.
func TestSplitKeepsResults(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		reader := r.startReader(script)
		r.config.Dir = r.TempDir()
		r.sendNumbers(10)
		streamtest.Produce(r, r.eng, events.Topic, "{")
		r.runToEnd(1)
		for _, shards := range []int{4, 8} {
			file := r.export()
			r.ensure(events.Topic, stream.TopicConfig{Partitions: shards})
			r.sendNumbers(5 * shards)
			for range 2 { // the second import is a repeat
				kit.Eq(r, "notes", r.mustImport(file, splitInto(shards)), "")
			}
			kit.Eq(r, "clocks", strings.Count(r.export(), `"clock":"2000`), shards)
			kit.Eq(r, "positions", strings.Count(r.export(), `"input"`), shards)
			r.runToEnd(shards)
		}
		kit.Check(r, r.startShards(8, everything).Drain(r.Context()))
		kit.Eq(r, "dead letters", r.metrics().Dead, 1)
		kit.Eq(r, "errors", r.log.Count("level=ERROR"), 0)
		kit.Check(r, reader.CatchUp(r.Context()))
		reader.wantSums("k0:60 k1:64 k2:68 k3:72 k4:76 k5:80 k6:84 k7:88 k8:92 k9:96")

		var ofShards []string
		for _, result := range r.read(out.Topic) {
			ofShards = append(ofShards, string(result.Value))
		}
		kit.Eq(r, "pairs, reminders and days", len(ofShards), 160+40+10)
		r.config.Name = "whole"
		r.start(everything).drain()
		streamtest.RequireValuesInAnyOrder(r, r.read(out.Topic)[len(ofShards):], ofShards...)
	})
}

// Each new shard knows which windows have closed, and which values of a join are gone.
func TestSplitKeepsWhatHasClosed(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 3})
		r.sendNumbers(1)
		in := r.start(everything)
		kit.Advance(day + time.Hour)
		in.stop()
		r.mustImport(r.export(), splitInto(3))
		file := r.export()
		kit.Eq(r, "marks", []int{strings.Count(file, `ms","closed"`), strings.Count(file, "join left closed")}, []int{3, 3})
	})
}

func TestSplitRefuses(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		r.sendNumbers(20)
		r.runToEnd(2)
		file := r.export()
		with := func(change func(*state.ImportOptions)) state.ImportOptions {
			o := splitInto(4)
			change(&o)
			return o
		}
		invalid, badLine := stream.ErrInvalidConfig, stream.ErrInvalidRecord
		r.wantRefused(file, splitInto(3), invalid, "only multiply")
		r.wantRefused(file, splitInto(2*state.MaxShards), invalid, "1 to 1024")
		r.wantRefused(file, splitInto(4), invalid, "--topic events --partitions 4")
		r.sendNumbers(30)
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 4})
		r.wantRefused(file, splitInto(4), state.ErrImportConflict, "catch up first")
		r.mustImport(file, with(func(o *state.ImportOptions) { o.AllowMisplaced, o.DryRun = true, true }))
		r.runToEnd(2)
		r.wantRefused(file, replace, state.ErrImportConflict, "not an export of the present state")

		file = r.export()
		r.wantRefused(file, with(func(o *state.ImportOptions) { o.ByKey = nil }), invalid, `["sums" "pairs" "daily"]`)
		r.wantRefused(file, with(func(o *state.ImportOptions) { o.Copy = o.ByKey }), invalid, "only once")
		r.wantRefused(file, with(func(o *state.ImportOptions) { o.Copy, o.ByFirstPart = o.ByFirstPart, nil }), invalid, "would fire")
		r.wantRefused(file, with(func(o *state.ImportOptions) { o.ByKey, o.Copy = o.Copy, nil }), badLine, `choice for "numbers"`)
		r.wantRefused(file, with(func(o *state.ImportOptions) { o.Partitioner = stream.CRC32Partitioner() }), badLine, "--partitioner")
		r.wantRefused(without(file, `"shard":1,"shards"`), replace, badLine, "only 1 of 2 shards")
		r.wantRefused(strings.Replace(file, `"shard":0}`, `"shard":2}`, 1), replace, badLine, "no shard 2")
		r.wantRefused(strings.Replace(file, `,"shard":0}`, `}`, 1), replace, badLine, `no "shard"`)
		r.wantRefused(strings.Replace(file, `"shard":0,"value"`, `"value"`, 1), replace, invalid, "--by-key")

		r.wantRefused(file, with(func(o *state.ImportOptions) { o.Partitioner, o.ResetClock = stream.CRC32Partitioner(), true }), invalid,
			"would not follow")
		r.wantRefused(file, state.ImportOptions{Replace: true, Partitioner: stream.CRC32Partitioner()}, invalid, "--by-key")
		kit.Contains(r, r.mustImport(`{"key":["a","b"],"value":1}`,
			state.ImportOptions{Table: "t", ByKey: []string{"t"}, Replace: true, Force: true, DryRun: true}), "--by-first-part")

		r.mustImport(file, splitInto(4))
		all := []string{sums.Name, daily.Name, reminder.Name, numbers.Name, "pairs"}
		r.wantRefused(r.export(), state.ImportOptions{Replace: true, Recompute: true, Drop: all}, state.ErrImportConflict, "without shards")
		r.wantRefused(file, force, invalid, "add --shards 4")
		r.config.Partitioner = stream.CRC32Partitioner()
		kit.Says(r, r.startShards(4, everything).run.wait(), invalid, "another one has placed the keys")
	})
}

// After a split that is killed at any commit, no shard runs with either number, and the split can be repeated.
func TestSplitIsAllOrNothing(t *testing.T) {
	for commits := 1; commits < 7; commits += kit.Size(5, 1) {
		t.Run(fmt.Sprint(commits), func(t *testing.T) {
			everywhere(t, func(r *rig) {
				r.ensure(events.Topic, stream.TopicConfig{Partitions: 4})
				r.sendMany(20, 20)
				m := r.startShards(2, summing)
				m.catchUp()
				m.run.stop()
				file := r.export()
				r.sendMany(20, 20)
				_, err := state.Import(r.Context(), &dying{Client: r.connect(), commitsLeft: commits}, "p", strings.NewReader(file), splitInto(4))
				kit.Says(r, err, errBroken, "repeat it")
				kit.Is(r, r.startShards(2, summing).run.wait(), fault.ErrImporting) // first, while the import's transaction is open
				kit.Is(r, r.startShards(4, summing).run.wait(), fault.ErrImporting)

				r.mustImport(file, splitInto(4))
				m = r.startShards(4, summing)
				m.catchUp()
				m.wantEach(20, 2)
			})
		})
	}
}

// Shards can start from a database's rows, be renamed, and compute again.
func TestImportsOfShards(t *testing.T) {
	everywhere(t, func(r *rig) {
		var rows strings.Builder
		for i := range 20 {
			fmt.Fprintf(&rows, `{"key":"k%d","value":5}`+"\n", i)
		}
		runOnce := func(want int64) string {
			m := r.startShards(3, summing)
			m.catchUp()
			r.sendMany(20, 20)
			m.catchUp()
			m.wantEach(20, want)
			m.run.stop()
			return r.export()
		}
		r.mustImport(rows.String(), state.ImportOptions{Table: sums.Name, Shards: 3, ByKey: []string{sums.Name}})
		file := runOnce(6)
		r.config.Name = "q"
		kit.Eq(r, "notes of the source", strings.Count(r.mustImport(file, state.ImportOptions{}), "is still there"), 1)
		r.mustImport(runOnce(7), state.ImportOptions{Replace: true, Recompute: true, Drop: []string{sums.Name}})
		file = runOnce(3)

		r.config.Name = "whole"
		kept := []string{sums.Name}
		kit.Contains(r, r.mustImport(file, state.ImportOptions{Recompute: true, Shards: 1, Keep: kept, ByKey: kept}), "gets no shards")
		whole := r.startShards(1, summing)
		whole.catchUp()
		whole.wantEach(20, 3+3)
	})
}

// The sample is a released file: it must never change.
func TestExportOfFormat2(t *testing.T) {
	onEngine(t, func(r *rig) {
		sample := string(kit.Must(os.ReadFile("testdata/export-2.jsonl"))(r))
		r.mustImport(sample, state.ImportOptions{})
		kit.Eq(r, "the next export", without(r.export(), "runnel_export"), without(sample, "runnel_export"))
		m := r.startShards(2, everything)
		kit.Check(r, m.Drain(r.Context()))
		streamtest.RequireValuesInAnyOrder(r, r.read(out.Topic), "reminder 7 3", "ann 00:00-00:00 3")
		kit.Eq(r, "the sum", kit.Must(m.sumOf("bob"))(r), 4)
		kit.Eq(r, "late", r.metrics().Late, 3)
	})
}
