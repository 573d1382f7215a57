package statelog

import (
	"math"
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// In these tests the history is the copies below firstNeeded.
const firstNeeded = 8

var copied meta.PartitionID

func surveyCopies() (meta.NeededRecords, error) {
	return func(_ meta.PartitionID, from int64) int64 { return max(from, firstNeeded) }, nil
}

// setCopy deletes the copy if the value is empty.
func (k *keeper) setCopy(offset int64, value string) {
	b := k.store.NewBatch()
	if value == "" {
		b.DeleteCopy(copied, offset)
	} else {
		var builder batch.Builder
		builder.Reset(nil)
		builder.Append(0, nil, []byte(value), nil)
		sealed := builder.Seal(batch.NoProducer())
		sealed.SetOffset(offset, 0)
		b.SetCopy(copied, sealed)
	}
	kit.Check(k, b.Commit(false))
}

func (k *keeper) dropCopies(from int64) {
	b := k.store.NewBatch()
	b.DeleteCopiesFrom(copied, from)
	kit.Check(k, b.Commit(false))
}

func (k *keeper) copies(from int64) map[int64]string {
	values := map[int64]string{}
	for _, c := range kit.Must(k.store.Copies(copied, from, math.MaxInt))(k) {
		var r batch.Record
		it := c.Iter()
		it.Next(&r)
		values[r.Offset] = string(r.Value)
	}
	return values
}

// extract writes one, whether it is due or not.
func (k *keeper) extract() {
	k.commit("padding", 2*int(k.minBytes))
	k.mu.Lock()
	k.mu.untilExtract = 0
	k.mu.Unlock()
	kit.Check(k, k.Extract(surveyCopies))
}

func (k *keeper) readHistory() error {
	if !k.at.LacksHistory() {
		return nil
	}
	whole, err := ReadHistory(k.Context(), k.log, k.store, k.term, k.at)
	if err == nil {
		k.NoteHistory(whole)
		k.at = whole
	}
	return err
}

func takeOverQuickly(t *testing.T, log Log) *keeper {
	t.Helper()
	return kit.Must(tryTakeOver(t, log, (*Reader).SkipHistory))(t)
}

func TestStoredKeysOfExtracts(t *testing.T) {
	const withoutSize = "runnel.state\x01\x08\x02\x04\x06\x00\x02\x04\x00\x14\x02"
	for key, storeBytes := range map[string]int64{withoutSize: 0, withoutSize + "\x80\x80\x80\x01": 1 << 20} {
		h := kit.Must(headerOf(&stream.Record{Key: []byte(key)}))(t)
		kit.Eq(t, "extract", h.extract == extract{offset: 10, base: 1, storeBytes: storeBytes}, true)
		kit.Eq(t, "key", string(h.encode()), key)
	}
}

// A keeper that lacks the history passes on the size that it was told, since its own store says nothing about that.
func TestSizeOutlastsKeepersThatLackTheHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newLog(t)
		k := takeOver(t, log)
		takeOverAfterExtract := func() int64 {
			k.extract()
			k.close()
			k = takeOverQuickly(t, log)
			return k.at.StoreBytes()
		}
		random := rand.NewChaCha8([32]byte{})
		large := make([]byte, 100_000)
		kit.Must(random.Read(large))(t)
		k.setCopy(0, string(large))
		kit.Check(t, k.store.CompactQueues())
		size := takeOverAfterExtract()
		kit.Eq(t, "it covers the history", size >= int64(len(large)), true)
		kit.Eq(t, "the size from a keeper without it", takeOverAfterExtract(), size)
		k.close()
	})
}

// Whatever keepers do before their history has arrived, each has the needed copies at once, and then the same as a reader of the
// whole log (K1, K5).
func TestExtractsAsAModel(t *testing.T) {
	kit.EachSeed(t, kit.Rounds(2, 60), func(t *testing.T, random *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			log := newLog(t)
			k := takeOver(t, log)
			for step := range 120 {
				offset := random.Int64N(2 * firstNeeded)
				switch n := random.IntN(24); {
				case n < 3:
					k.extract()
				case n < 6:
					needed := k.copies(firstNeeded)
					kit.Check(t, k.confirm())
					k.close()
					k = takeOverQuickly(t, log)
					kit.Eq(t, "needed copies", k.copies(firstNeeded), needed)
				case n < 8:
					needed := k.copies(firstNeeded)
					kit.Check(t, k.readHistory())
					kit.Eq(t, "needed copies after the history", k.copies(firstNeeded), needed)
					kit.Check(t, k.confirm())
					whole := takeOver(t, log.part(int(log.start), len(log.records)))
					kit.Eq(t, "copies", k.copies(0), whole.copies(0))
					kit.Eq(t, "other keys", k.state(), whole.state())
					whole.close()
				case n < 9:
					kit.Check(t, k.readHistory())
					kit.Check(t, k.Rewrite())
					kit.Check(t, k.Extract(surveyCopies))
					kit.Check(t, k.Trim())
				case n < 10:
					k.dropCopies(offset)
				case n < 14:
					k.setCopy(offset, "")
				default:
					k.setCopy(offset, strconv.Itoa(step))
				}
			}
		})
	})
}

// extractedLog has a copy of each sort, and then an extract.
func extractedLog(t *testing.T) (*memoryLog, *keeper) {
	log := newLog(t)
	k := takeOver(t, log)
	k.setCopy(0, "finished")
	k.setCopy(firstNeeded, "open")
	k.extract()
	return log, k
}

var (
	neededCopies = map[int64]string{firstNeeded: "open"}
	allCopies    = map[int64]string{0: "finished", firstNeeded: "open"}
)

// The keeper dies after each record of an extract and of a rewrite. Its successor never needs to begin with the history (K5).
func TestKillAtEveryRecordOfAnExtract(t *testing.T) {
	log, k := extractedLog(t)
	first := len(log.records)
	k.extract()
	kit.Check(t, k.Rewrite())
	kit.Check(t, k.Extract(surveyCopies))
	for range 9 { // so the search has to look further back
		kit.Must(Claim(t.Context(), log))(t)
	}
	for end := first; end <= len(log.records); end++ {
		next := takeOverQuickly(t, log.part(0, end))
		kit.Eq(t, "copies at first", next.copies(0), neededCopies)
		kit.Check(t, next.readHistory())
		kit.Eq(t, "copies", next.copies(0), allCopies)
		next.close()
	}

	kit.Check(t, k.Trim())
	kit.Eq(t, "copies after the trim", takeOverQuickly(t, log).copies(0), neededCopies)
}

func TestDeletedRangeCallsForARewrite(t *testing.T) {
	log, k := extractedLog(t)
	k.commit("large", 20*int(k.minBytes))
	kit.Check(t, k.Rewrite())
	k.extract()
	k.dropCopies(firstNeeded + 1)
	kit.Check(t, k.confirm())

	k = takeOverQuickly(t, log)
	kit.Check(t, k.readHistory())
	k.mu.Lock()
	k.mu.base.changeBytes = 0
	k.mu.Unlock()
	k.extract()
	kit.Eq(t, "a rewrite is needed", k.NeedsRewrite(), true)
	kit.Eq(t, "copies without it", takeOverQuickly(t, log.part(0, len(log.records))).copies(0), allCopies)
	kit.Check(t, k.Rewrite())
	kit.Check(t, k.Extract(surveyCopies))
	kit.Eq(t, "copies with it", takeOverQuickly(t, log).copies(0), neededCopies)
}

// K3
func TestExtractHidesNoLoss(t *testing.T) {
	log, _ := extractedLog(t)
	end := len(log.records)
	_, err := tryTakeOver(t, log.part(1, end), (*Reader).SkipHistory)
	kit.Says(t, err, ErrIncomplete, "cut")

	cutLater := log.part(0, end)
	k := takeOverQuickly(t, cutLater)
	kit.Check(t, cutLater.Trim(t.Context(), 1))
	kit.Is(t, k.readHistory(), kafka.ErrOffsetOutOfRange)

	damaged := log.part(0, end)
	damaged.records[2].Key = nil
	kit.Says(t, takeOverQuickly(t, damaged).readHistory(), ErrIncomplete, "damaged")
}

func TestWrongHintOfAnExtract(t *testing.T) {
	log, k := extractedLog(t)
	wrong := header{kind: kindChanges, term: k.term, serial: 1, extract: extract{offset: 2}}
	kit.Must(log.Append(t.Context(), wrong.records(nil)))(t)
	kit.Eq(t, "copies", takeOverQuickly(t, log).copies(0), allCopies)
}

// Whatever changes come before an extract, the backfill refuses them or leaves the needed copies as they are.
func FuzzBackfill(f *testing.F) {
	f.Add([]byte("\x01\x02\x08a\x02{}"))
	f.Add([]byte("\x0f\x01\x08\x01\x0e\x00\x1d\x0d0123456789012345678901234567"))
	f.Fuzz(func(t *testing.T, changes []byte) {
		log, _ := extractedLog(t)
		k := takeOverQuickly(t, log)
		if k.store.Backfill(changes) == nil {
			got, _ := k.store.Copies(copied, firstNeeded, 1)
			kit.Eq(t, "the needed copy is there", len(got) == 1 && got[0].LastOffset() == firstNeeded, true)
		}
	})
}
