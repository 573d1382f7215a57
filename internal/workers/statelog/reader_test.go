package statelog

import (
	"context"
	"maps"
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// history is a log with commits, decisions, rewrites, takeovers, and writes of keepers that have been replaced.
type history struct {
	log      *memoryLog
	states   map[int]map[string]int // by the end of the log at which they were confirmed
	lastBase int
}

func newHistory(t *testing.T, random *rand.Rand, steps int) *history {
	h := &history{log: newLog(t), states: map[int]map[string]int{1: {}}}
	k := takeOver(t, h.log)
	var replaced *keeper
	for step := range steps {
		name := strconv.Itoa(random.IntN(4))
		size := step + random.IntN(3)/2*partBytes
		switch random.IntN(7) {
		case 0:
			kit.Check(t, k.store.DeleteQueue(name))
		case 1:
			replaced = k
			k = takeOver(t, h.log)
		case 2:
			kit.Check(t, k.Rewrite())
			h.lastBase = int(k.base().offset)
		case 3:
			decided := 0
			kit.Check(t, k.Decide(k.batch(name, size), func(records []stream.Record) error {
				decided = len(h.log.records) + len(records)
				return k.produce(records)
			}, func() error { return nil }))
			h.states[decided] = k.state()
		case 4:
			if replaced != nil {
				replaced.set("stale", size)
				kit.Says(t, replaced.Rewrite(), ErrReplaced, "")
			}
		default:
			k.set(name, size)
		}
		kit.Check(t, k.confirm())
		synctest.Wait()
		h.noteState(k)
	}
	return h
}

// noteState dates the state by the keeper's last record that is not empty.
func (h *history) noteState(k *keeper) {
	end := len(h.log.records)
	for end > 1 && len(h.log.records[end-1].Value) == 0 {
		end--
	}
	h.states[end] = k.state()
}

func withHistories(t *testing.T, check func(t *testing.T, h *history)) {
	random := kit.Rand(t)
	for range kit.Rounds(1, 6) {
		synctest.Test(t, func(t *testing.T) { check(t, newHistory(t, random, 25)) })
	}
}

// A keeper is killed after each record. The next one has the last confirmed store, and so has the one after it (K1, K2).
func TestKillAtEveryRecord(t *testing.T) {
	withHistories(t, func(t *testing.T, h *history) {
		var want map[string]int
		for end := 1; end <= len(h.log.records); end++ {
			if state, ok := h.states[end]; ok {
				want = maps.Clone(state)
				want["next"] = 1
			}
			log := h.log.part(0, end)
			second := takeOver(t, log)
			second.commit("next", 1)
			third := takeOver(t, log)
			kit.Eq(t, "store after "+strconv.Itoa(end), third.state(), want)
			second.close()
			third.close()
		}
	})
}

// A log that is cut at any record gives the whole store or an error (K3).
func TestCutAtEveryRecord(t *testing.T) {
	withHistories(t, func(t *testing.T, h *history) {
		end := len(h.log.records)
		want := takeOver(t, h.log.part(0, end)).state()
		for start := 1; start <= end; start++ {
			k, err := tryTakeOver(t, h.log.part(start, end))
			if start > h.lastBase {
				kit.Says(t, err, ErrIncomplete, "cut the topic at offset "+strconv.Itoa(start))
				continue
			}
			kit.Check(t, err)
			kit.Eq(t, "store from "+strconv.Itoa(start), k.state(), want)
			k.close()
		}
	})
}

func TestMissingRecordIsNoticed(t *testing.T) {
	log := newLog(t)
	takeOver(t, log).commit("a", 2*partBytes)
	k := takeOver(t, log)
	k.commit("b", 1)
	needed := len(log.records)
	k.commit("c", 1)
	k.commit("d", 1)
	keys := map[string]bool{}
	for offset, r := range log.records[:needed] {
		kit.Eq(t, "compaction would keep it", r.Value != nil && !keys[string(r.Key)], true)
		keys[string(r.Key)] = true
		damaged := log.part(0, len(log.records))
		damaged.records[offset].Key = nil
		_, err := tryTakeOver(t, damaged)
		kit.Says(t, err, ErrIncomplete, "")
	}
}

func TestLateCreationStartsNothingOver(t *testing.T) {
	log := newLog(t)
	k := takeOver(t, log)
	k.commit("a", 1)
	kit.Check(t, Create(t.Context(), log))
	k.commit("b", 1)
	kit.Eq(t, "store", takeOver(t, log).state(), k.state())

	kit.Check(t, log.Trim(t.Context(), int64(len(log.records))))
	kit.Check(t, Create(t.Context(), log))
	_, err := tryTakeOver(t, log)
	kit.Says(t, err, ErrIncomplete, "cut")
}

func TestTrimAfterAMove(t *testing.T) {
	log := new(memoryLog)
	mover := newKeeper(t, log)
	mover.set("a", 1)
	mover.start(kit.Must(Claim(t.Context(), log))(t), Position{})
	kit.Check(t, mover.Rewrite())

	first := takeOver(t, log)
	kit.Check(t, first.Trim())
	kit.Eq(t, "the start of the log", log.start, 1)
	kit.Eq(t, "store", takeOver(t, log).state(), mover.state())
}

func TestTrimDuringARebuild(t *testing.T) {
	log := newLog(t)
	k := takeOver(t, log)
	for i := range 6 {
		k.commit(strconv.Itoa(i), 1)
	}
	log.onRead = func() {
		log.onRead = func() {
			kit.Check(t, k.store.DeleteQueue("0")) // the reader has it by now
			kit.Check(t, k.Rewrite())
			kit.Check(t, k.Trim())
		}
	}
	kit.Eq(t, "store", takeOver(t, log).state(), k.state())
}

func TestRewriteBehindAnOpenTransaction(t *testing.T) {
	log := newLog(t)
	k := takeOver(t, log)
	k.commit("a", 1)
	kit.Check(t, k.Rewrite())
	kit.Check(t, k.Trim())
	log.stable = log.start + 1
	kit.Eq(t, "store", takeOver(t, log).state(), k.state())
}

// stalledLog has a transaction that never ends.
type stalledLog struct{ *memoryLog }

func (stalledLog) Read(_ context.Context, from int64, _ stream.Isolation) ([]stream.Record, int64, error) {
	time.Sleep(time.Second)
	return nil, from, nil
}

func TestRebuildThatStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := tryTakeOver(t, stalledLog{newLog(t)})
		kit.Says(t, err, kafka.ErrTimeout, "hanging transaction")
	})
}

func TestLaterFormat(t *testing.T) {
	log := newLog(t)
	k := takeOver(t, log)
	kit.Check(t, k.produce([]stream.Record{{Key: append([]byte(magic), raisedFormat+1)}}))
	kit.Says(t, k.confirm(), ErrReplaced, "")
	_, err := tryTakeOver(t, log)
	kit.Says(t, err, kafka.ErrUnsupported, "later Runnel")
}

// Whatever record comes after a state, a reader either refuses the log, or leaves one that the next reader agrees on.
func FuzzRecord(f *testing.F) {
	for k := range kindExtractEnd + 2 {
		f.Add((&header{kind: k, term: Term{1, 2}, serial: 1, parts: 1}).encode(), []byte("\x01\x02\x08a\x02{}"))
	}
	f.Fuzz(func(t *testing.T, key, value []byte) {
		log := newLog(t)
		kit.Must(log.Append(t.Context(), Term{1, 2}.claim()))(t)
		kit.Must(log.Append(t.Context(), []stream.Record{{Key: key, Value: value}}))(t)
		if k, err := tryTakeOver(t, log, (*Reader).SkipHistory); err == nil {
			k.commit("b", 1)
			kit.Eq(t, "store", takeOver(t, log).state(), k.state())
		}
	})
}
