package statelog

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func withKeeper(t *testing.T, fn func(t *testing.T, log *memoryLog, k *keeper)) {
	synctest.Test(t, func(t *testing.T) {
		log := newLog(t)
		k := takeOver(t, log)
		k.commit("first", 1)
		synctest.Wait()
		fn(t, log, k)
	})
}

var onlyFirst = map[string]int{"first": 1}

func TestReplacedWriterConfirmsNothing(t *testing.T) {
	for _, isTrimmed := range []bool{false, true} {
		withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
			next := takeOver(t, log)
			if isTrimmed {
				kit.Check(t, next.Rewrite())
				kit.Check(t, next.Trim())
				kit.Eq(t, "it takes that for a cut", k.IsCut(), false)
			}
			kit.Says(t, k.confirm(), ErrReplaced, "")
			kit.Check(t, next.confirm())
		})
	}
}

func TestReplacedWriterDecidesNothing(t *testing.T) {
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		takeOver(t, log)
		err := k.Decide(k.batch("late", 1), k.produce, func() error {
			t.Error("K2: it commits")
			return nil
		})
		kit.Says(t, err, ErrReplaced, "")
	})
}

// After a commit without an answer, only a reader knows the outcome.
func TestDecisionInDoubtStopsTheWriter(t *testing.T) {
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		kit.Says(t, k.Decide(k.batch("a", 1), func([]stream.Record) error { return errBroker }, nil), errBroker, "")
		kit.Check(t, k.confirm())
		kit.Says(t, k.Decide(k.batch("b", 1), k.produce, func() error { return errBroker }), errBroker, "")
		kit.Says(t, k.confirm(), errBroker, "")
		kit.Eq(t, "store", takeOver(t, log).state(), map[string]int{"first": 1, "b": 1})
	})
}

func TestRewriteKeepsADecision(t *testing.T) {
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		_ = k.Decide(k.batch("decided", 1), k.produce, func() error {
			go func() {
				if k.Rewrite() == nil {
					_ = k.Trim()
				}
			}()
			synctest.Wait()
			return errBroker
		})
		synctest.Wait()
		kit.Eq(t, "decided", takeOver(t, log).state()["decided"], 1)
	})
}

func TestAppendThatFailsInItsMiddle(t *testing.T) {
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		log.loses = func(r *stream.Record) bool {
			h, _ := headerOf(r)
			return h.part == 1
		}
		k.set("torn", 2*partBytes)
		k.add(kindBegin, nil)
		k.set("after", 1)
		kit.Says(t, k.confirm(), errBroker, "")
		kit.Eq(t, "store", takeOver(t, log).state(), onlyFirst)
	})
}

func TestLostEnd(t *testing.T) {
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		kept := len(log.records)
		k.commit("lost", 1)
		log.records = log.records[:kept]
		k.set("void", 2*partBytes)
		kit.Says(t, k.confirm(), errEndLost, "")
		kit.Eq(t, "store", takeOver(t, log).state(), onlyFirst)
	})
}

// The log loses the old writer's claim, or only its entries, and a successor writes beyond the old end (K2).
func TestLostEndAndASuccessor(t *testing.T) {
	for lost := 1; lost <= 4; lost++ {
		withKeeper(t, func(t *testing.T, log *memoryLog, _ *keeper) {
			old := takeOver(t, log)
			old.commit("lost", partBytes)
			synctest.Wait()
			log.records = log.records[:len(log.records)-lost]
			next := takeOver(t, log)
			next.commit("next", 5*partBytes)
			old.set("void", 1)
			kit.Says(t, old.confirm(), errEndLost, "")
			kit.Eq(t, "store", takeOver(t, log).state(), next.state())
		})
	}
}

func TestDecisionHidesNoLostEnd(t *testing.T) {
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		kit.Check(t, k.confirm())
		last := len(log.records) - 1
		log.records = log.records[:last]
		kit.Says(t, k.Decide(k.batch("a", 1), k.produce, func() error { return nil }), errEndLost, "")
		log.records[last].Key = nil // it is aborted
		kit.Eq(t, "store", takeOver(t, log).state(), onlyFirst)
	})
}

func TestFailedStoreConfirmsNothing(t *testing.T) {
	withKeeper(t, func(t *testing.T, _ *memoryLog, k *keeper) {
		k.store.Fail(errBroker)
		kit.Says(t, k.confirm(), errStoreFailed, "")
	})
	withKeeper(t, func(t *testing.T, _ *memoryLog, k *keeper) {
		k.store.Fail(errBroker)
		kit.Check(t, k.store.Recover(k.store.Err()))
		kit.Says(t, k.confirm(), errStoreFailed, "")
	})
}

func TestChangesDuringARewrite(t *testing.T) {
	random := kit.Rand(t)
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		const keys = 8
		for i := range keys {
			k.commit(strconv.Itoa(i), pieceBytes/2)
		}
		log.onAppend = func() {
			k.set(strconv.Itoa(random.IntN(keys)), random.IntN(pieceBytes))
			kit.Check(t, k.store.DeleteQueue(strconv.Itoa(random.IntN(keys))))
		}
		kit.Check(t, k.Rewrite())
		synctest.Wait()
		log.onAppend = nil
		kit.Check(t, k.confirm())
		kit.Check(t, k.Trim())
		kit.Eq(t, "store", takeOver(t, log).state(), k.state())
	})
}

// The need for a rewrite outlasts a keeper, so that frequent deploys do not let the log grow (K4).
func TestWhenToRewrite(t *testing.T) {
	withKeeper(t, func(t *testing.T, log *memoryLog, k *keeper) {
		want := func(needed bool) {
			t.Helper()
			kit.Eq(t, "needed", k.NeedsRewrite(), needed)
			k = takeOver(t, log)
			kit.Eq(t, "needed by the next", k.NeedsRewrite(), needed)
		}
		want(false)
		k.set("a", 10_000)
		time.Sleep(2 * lazyDelay)
		want(true)
		kit.Check(t, k.Rewrite())
		k.commit("b", 6000)
		want(false)
		k.commit("b", 6000)
		want(true)
		kit.Check(t, k.Rewrite())
		time.Sleep(maxBaseAge + time.Second)
		want(true)
	})
}
