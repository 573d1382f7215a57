package streams

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A joinTrial is a join with its input. All times are in ms.
type joinTrial struct {
	kind          string // inner, left or outer
	within, grace int64
	records       []joinRecord
}

type joinRecord struct {
	Side, Key string
	At        int64
}

// A joinResult names records by their numbers, and a missing one by -1.
type joinResult struct {
	Cause       int // the record at which it was reported
	Key         string
	Left, Right int
}

func (r joinResult) isPair() bool { return r.Left >= 0 && r.Right >= 0 }

func compareResults(a, b joinResult) int {
	return cmp.Or(cmp.Compare(a.Cause, b.Cause), cmp.Compare(a.Left, b.Left), cmp.Compare(a.Right, b.Right))
}

// randomJoinTrial has durations of a few ms, so that many records have equal times or hit an edge. They are out of order by up to the
// grace. The last record ends the wait of all others.
func randomJoinTrial(r *rand.Rand) joinTrial {
	tr := joinTrial{kind: []string{"inner", "left", "outer"}[r.IntN(3)], within: 1 + r.Int64N(8), grace: r.Int64N(16)}
	wait := tr.within + tr.grace + 1
	now := int64(900_000_000_000)
	keys := 1 + r.IntN(3)
	for range 20 + r.IntN(80) {
		now += r.Int64N(4)
		if r.IntN(15) == 0 {
			now += r.Int64N(2 * wait)
		}
		delay := []int64{0, r.Int64N(tr.grace + 1), tr.grace}[r.IntN(3)]
		tr.records = append(tr.records, joinRecord{[]string{"left", "right"}[r.IntN(2)], string(rune('a' + r.IntN(keys))), now - delay})
	}
	tr.records = append(tr.records, joinRecord{"left", "last", now + 2*wait})
	return tr
}

// joinOnRunnel sends both sides through one partition, since the processor would merge two topics by time.
func joinOnRunnel(t *testing.T, tr joinTrial) (results []joinResult, late int) {
	input := state.Input[joinRecord]{Topic: "records", Time: func(r joinRecord) time.Time { return time.UnixMilli(r.At) }}
	output := state.Output[joinResult]{Topic: "results"}
	handled := state.Table[int]{Name: "handled"}
	numbers := state.Join[int, int]{
		Name: "j", Within: millis(tr.within), Grace: millis(tr.grace), UnpairedLeft: tr.kind != "inner", UnpairedRight: tr.kind == "outer",
	}

	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, output.Topic, 1)
		p := kit.Must(state.New(eng, state.Config{Name: "p", Idle: -1, Logger: slog.New(slog.DiscardHandler)}))(t)
		left, right := numbers.Handle(p, func(_ context.Context, tx *state.Tx, j state.Joined[int, int]) error {
			next, _ := handled.Get(tx, "count")
			result := joinResult{next, j.Key, -1, -1}
			if j.HasLeft {
				result.Left = j.Left
			}
			if j.HasRight {
				result.Right = j.Right
			}
			output.Produce(tx, "", result)
			return nil
		})
		sides := map[string]state.JoinSide[int]{"left": left, "right": right}
		input.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[joinRecord]) error {
			err := sides[r.Value.Side].Add(ctx, tx, r.Value.Key, r.Time, int(r.Offset))
			handled.Put(tx, "count", int(r.Offset)+1)
			return err
		})
		defer streamtest.Go(t, p.Run)()
		var last stream.Receipt
		for _, r := range tr.records {
			last = kit.Must(input.Send(t.Context(), p, "", r))(t)
		}
		kit.Check(t, p.Wait(t.Context(), last))

		for _, r := range streamtest.ReadAll(t, eng, output.Topic) {
			var result joinResult
			kit.Check(t, json.Unmarshal(r.Value, &result))
			results = append(results, result)
		}
		late = len(streamtest.ReadAll(t, eng, "p.late"))
	})
	slices.SortFunc(results, compareResults)
	return results, late
}

func (k *kafkaStreams) runJoin(t *testing.T, tr joinTrial) (results []joinResult) {
	line := fmt.Sprintf("%s %d %d", tr.kind, tr.within, tr.grace)
	for _, r := range tr.records {
		line += fmt.Sprintf(" %s %s %d", r.Side, r.Key, r.At)
	}
	for _, answer := range k.ask(t, line) {
		var r joinResult
		kit.Must(fmt.Sscan(answer, &r.Cause, &r.Key, &r.Left, &r.Right))(t)
		results = append(results, r)
	}
	slices.SortFunc(results, compareResults)
	return results
}

// withoutRevoked drops the result for a record that Kafka Streams reports as unpaired on its arrival, in spite of the grace, and pairs
// later.
func withoutRevoked(results []joinResult) []joinResult {
	return slices.DeleteFunc(slices.Clone(results), func(r joinResult) bool {
		number := max(r.Left, r.Right)
		isItsPair := func(other joinResult) bool { return other.isPair() && (other.Left == number || other.Right == number) }
		return !r.isPair() && r.Cause == number && slices.ContainsFunc(results, isItsPair)
	})
}

// forgetWhenUnpaired keeps only the causes of pairs. Kafka Streams reports some unpaired records before the end of their wait, and some
// a few records after it.
func forgetWhenUnpaired(results []joinResult) {
	for i, r := range results {
		if !r.isPair() {
			results[i].Cause = -1
		}
	}
	slices.SortFunc(results, compareResults)
}

// For records that are out of order within the grace, both systems report the same pairs at the same records, and leave the same records
// unpaired.
func TestJoinsAsInKafkaStreams(t *testing.T) {
	k := startKafkaStreams(t, "Joins.java")
	type counts struct{ Trials, Records, Results int }
	byKind := map[string]counts{}
	kit.EachSeed(t, kit.Rounds(30, 600), func(t *testing.T, r *rand.Rand) {
		tr := randomJoinTrial(r)
		got, late := joinOnRunnel(t, tr)
		want := withoutRevoked(k.runJoin(t, tr))
		forgetWhenUnpaired(got)
		forgetWhenUnpaired(want)
		if !slices.Equal(got, want) || late > 0 {
			t.Fatalf("the trial %+v\nRunnel:        %v, %d late\nKafka Streams: %v", tr, got, late, want)
		}
		c := byKind[tr.kind]
		byKind[tr.kind] = counts{c.Trials + 1, c.Records + len(tr.records), c.Results + len(got)}
	})
	t.Logf("%+v", byKind)
}

// The systems differ as the doc of package state says: Kafka Streams can pair a record that it has reported as unpaired.
func TestJoinsDifferFromKafkaStreams(t *testing.T) {
	k := startKafkaStreams(t, "Joins.java")
	for _, c := range []struct {
		name          string
		trial         joinTrial
		runnel, kafka string // Runnel's ends with the number of late records
	}{
		{
			"an old record within the grace", joinTrial{"left", 10, 50, []joinRecord{{"left", "b", 111}, {"left", "a", 100}, {"right", "a", 100}}},
			"[{2 a 1 2}] 0", "[{1 a 1 -1} {2 a 1 2}]",
		},
		{
			"a late partner", joinTrial{"left", 10, 0, []joinRecord{{"left", "a", 100}, {"left", "b", 111}, {"right", "a", 110}}},
			"[{1 a 0 -1}] 1", "[{1 a 0 -1} {2 a 0 2}]",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			kit.Eq(t, "Runnel", fmt.Sprint(joinOnRunnel(t, c.trial)), c.runnel)
			kit.Eq(t, "Kafka Streams", fmt.Sprint(k.runJoin(t, c.trial)), c.kafka)
		})
	}
}
