package crash

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/stream"
)

// journalImage plays calls on a new engine that has no background sync, and cuts the power. Whether two syncs meet
// depends on scheduling, so it starts over until the image has the given cases of a journalTally.
func journalImage(t *testing.T, calls journalAct, cases ...string) (*journalModel, *image) {
	for range 100 {
		x := newJournalRun(&history{seed: 2, stats: &CampaignStats{}}, &journalTally{})
		x.shape.SyncInterval = time.Hour
		kit.Check(t, x.create())
		err := x.callers[0].do(calls)
		im := newEngineImage(x.disk, x.model, x.shape, 0, x.r, 0, "")
		w := im.Want.(*journalModel)
		kit.Check(t, errors.Join(err, x.closeEngine(), w.survey(im)))
		if w.tally.has(cases...) {
			return w, im
		}
	}
	t.Fatalf("no image has %q", cases)
	return nil, nil
}

// Each reader of a crashed directory sees the records and commits that only the journal has. (J8, J9)
func TestJournalIsSeenByEveryReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, im := journalImage(t, func(c *journalCaller, ctx context.Context) error {
			return errors.Join(c.churn(ctx), c.work(ctx), c.transact(ctx), c.commit(ctx), c.producePairs(ctx))
		}, tallyRecords, tallyCommits)
		for _, reader := range journalReaders {
			kit.Check(t, reader.check(w, im))
		}
	})
}

// Repair may return a record that follows a torn one, before and after recovery has dropped it. It may not return one
// that was refused. (A6, J8)
func TestRepairSalvagesLostRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const torn, last = 1, 2 // ids of records
		x := newJournalRun(&history{seed: 2, stats: &CampaignStats{}}, nil)
		x.shape.SyncInterval = time.Hour
		kit.Check(t, x.create())
		for range last + 1 {
			kit.Check(t, x.callers[0].do((*journalCaller).produceUnsynced))
		}
		kit.Check(t, x.crash(1))
		segment := path.Join(engineDir, "topics/many-0/00000000000000000000.log")
		at := bytes.Index(kit.Must(readWhole(x.disk, segment))(t), fmt.Appendf(nil, journalValueFormat, torn))
		f := kit.Must(x.disk.Open(segment, 0))(t)
		kit.Must(f.WriteAt([]byte{0}, int64(at)))(t)
		kit.Check(t, errors.Join(f.Sync(), f.Close()))

		unrecovered := x.disk.Crash()
		kit.Check(t, errors.Join(x.recover(true), x.closeEngine()))
		kit.Eq(t, "promise after recovery", x.model().Records[last].Promise, promiseGone)
		for _, disk := range []*vfs.Sim{unrecovered, x.disk} {
			lost, refused := x.model(), x.model()
			kit.Check(t, readRepaired(t.Context(), &lost, disk.Crash(), true))
			refused.Records[last].Refused = true
			if readRepaired(t.Context(), &refused, disk.Crash(), true) == nil {
				t.Error("the model lets a refused record come back")
			}
		}
	})
}

// produceUnsynced writes a batch to the first partition of journalMany.
func (c *journalCaller) produceUnsynced(ctx context.Context) error {
	_, _, err := c.sendAll(ctx, c.plain, partsOf(journalMany, 1), stream.AcksWritten, -1)
	return err
}

// producePairs writes to each pair of partitions in a call of its own, so that no round depends on another.
func (c *journalCaller) producePairs(ctx context.Context) error {
	for _, acks := range []stream.Acks{stream.AcksWritten, stream.AcksSynced} { // first appends write to the store
		for tps := range slices.Chunk(partsOf(journalMany, journalManyParts), 2) {
			if _, _, err := c.sendAll(ctx, c.plain, tps, acks, -1); err != nil {
				return err
			}
		}
	}
	return nil
}

// A journalRound is the place of a round in a file of the journal.
type journalRound struct{ from, to int }

// roundsOf returns the rounds of a file that has had one turn.
func roundsOf(data []byte) (rounds []journalRound) {
	for from := 0; from+roundHeaderBytes <= len(data); {
		length := int(binary.BigEndian.Uint32(data[from+roundLengthAt:]))
		if length == 0 {
			break
		}
		rounds = append(rounds, journalRound{from, from + roundHeaderBytes + length})
		from += roundHeaderBytes + length
	}
	return rounds
}

// A journalDamage is a crashed directory in which one file is changed.
type journalDamage struct {
	mutation
	lost   []byte // the bytes of the journal whose records may be missing
	silent bool   // it leaves no valid round after it, as a crash does, so it need not be reported
}

// Damage to the journal or to RUNNEL costs nothing, or is reported by the engine and by Check. The records of the
// other rounds are kept, also by Repair. Only damage to the end of the journal looks like a crash. (J7, F7)
func TestJournalDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, im := journalImage(t, (*journalCaller).producePairs, tallyRecords)
		r := kit.Rand(t)
		outcomes := map[string]int{}
		for _, d := range journalDamages(t, im.disk) {
			if d.Op == opFlipBit && r.IntN(kit.OneIn(12, 1)) > 0 {
				continue
			}
			disk := im.disk.Crash()
			kit.Check(t, d.applyTo(disk))
			outcome, err := d.check(t.Context(), w, disk.Cut(vfs.Cut{Keep: 1}))
			if err != nil {
				t.Errorf("%v: %v", d.mutation, err)
			}
			outcomes[path.Base(d.Name)+" "+outcome]++
		}
		t.Log(outcomes)
	})
}

// journalDamages lists changes of RUNNEL, and of the files of a journal that has not yet changed files.
func journalDamages(t *testing.T, disk *vfs.Sim) (all []journalDamage) {
	flip := func(name string, at int) mutation {
		return mutation{Op: opFlipBit, Name: name, Off: int64(at)}
	}
	for _, name := range []string{path.Join(engineDir, journalPrefix+"0"), path.Join(engineDir, journalPrefix+"1")} {
		data := kit.Must(readWhole(disk, name))(t)
		all = append(all,
			journalDamage{Op: opDelete, Name: name, lost: data},
			journalDamage{Op: opTruncate, Name: name, lost: data, silent: true},
		)
		rounds := roundsOf(data)
		for i, round := range rounds {
			// Each field of the header, the head of the first entry, and the last byte.
			for _, at := range []int{0, 11, 15, 16, 19, 20, 24, 30, 60, round.to - round.from - 1} {
				all = append(all, journalDamage{flip(name, round.from+at), data[round.from:round.to], i == len(rounds)-1})
			}
		}
	}

	runnel := path.Join(engineDir, kindRunnel)
	for at := range kit.Must(readWhole(disk, runnel))(t) {
		all = append(all, journalDamage{mutation: flip(runnel, at)})
	}
	return append(all, journalDamage{Op: opDelete, Name: runnel})
}

// check opens the damaged disk, and repairs a copy of it.
func (d journalDamage) check(ctx context.Context, whole *journalModel, disk *vfs.Sim) (outcome string, _ error) {
	rest := whole.clone()
	for id := range rest.Records {
		if s := &rest.Records[id]; bytes.Contains(d.lost, s.value(id)) {
			s.Promise = promiseNone
		}
	}
	outcome, err := d.checkOpen(ctx, whole.clone(), rest.clone(), disk.Crash())
	if err != nil {
		return outcome, err
	}

	found, err := findings(ctx, offline.Check, disk)
	if errors.Is(err, stream.ErrUnsupported) && outcome == "refused" {
		return "taken for a newer format", nil
	}
	if err != nil || outcome != "unnoticed" && !slices.ContainsFunc(found, isDamage) {
		return outcome, fmt.Errorf("J7: the engine has %s it, and Check finds %v, error %v", outcome, found, err)
	}
	if _, err := findings(ctx, offline.Repair, disk); err != nil {
		return outcome, fmt.Errorf("J7: repair: %w", err)
	}
	if err := rest.verifyDir(ctx, engineDir, *internals.OnFS(disk.Cut(vfs.Cut{}), stream.Options{}), true); err != nil {
		return outcome, fmt.Errorf("J7: after the repair of %v: %w", found, err)
	}
	return outcome, nil
}

// checkOpen checks that the engine refuses the disk, or has the whole model, or reports damage and has the rest.
func (d journalDamage) checkOpen(ctx context.Context, whole, rest journalModel, disk *vfs.Sim) (string, error) {
	var reports events
	eng, err := stream.Open(engineDir, internals.OnFS(disk, stream.Options{MinFree: -1, Events: stream.Events{
		Corrupt: func(err *stream.CorruptError) { reports.add(err) },
	}}))
	if isAny(err, stream.ErrCorrupt, stream.ErrUnsupported) {
		return "refused", nil
	}
	if err != nil {
		return "", fmt.Errorf("F7: open: %w", err)
	}
	defer eng.Close()
	if reports.err() != nil {
		return "reported", rest.verify(ctx, eng, true)
	}
	if d.silent {
		return "unnoticed", rest.verify(ctx, eng, true)
	}
	if err := whole.verify(ctx, eng, true); err != nil {
		return "unnoticed", fmt.Errorf("J7: nothing is reported: %w", err)
	}
	return "unnoticed", nil
}
