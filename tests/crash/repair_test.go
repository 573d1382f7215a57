package crash

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/stream"
)

// repairs is the number of damaged directories that are verified and repaired.
func repairs() int { return kit.Rounds(3, 100) }

// healthy is the number of undamaged directories that are verified.
func healthy() int { return kit.Rounds(12, 400) }

type offlineTool func(context.Context, offline.Options) (offline.Summary, error)

func findings(ctx context.Context, tool offlineTool, disk *vfs.Sim) (all []offline.Finding, err error) {
	report := func(f offline.Finding) { all = append(all, f) }
	_, err = tool(ctx, offline.Options{FS: disk, Dir: engineDir, Report: report})
	return all, err
}

func isDamage(f offline.Finding) bool { return f.Damage }

// Verify finds no damage in a directory that was closed, killed or cut at any operation, and writes nothing. (F7)
func TestVerifyHealthy(t *testing.T) {
	check := func(im *image, count *int) error {
		if _, err := im.disk.Stat(path.Join(engineDir, kindRunnel)); err != nil || im.Seed%kit.Size[uint64](2, 8) > 0 {
			return nil // not an engine's directory yet; or left out, so that more histories are seen
		}
		*count++
		ops := im.disk.Ops()
		found, err := findings(t.Context(), offline.Check, im.disk)
		if err != nil || slices.ContainsFunc(found, isDamage) || im.disk.Ops() != ops {
			return fmt.Errorf("%s: %d writes, error %v, findings %v", im.place, im.disk.Ops()-ops, err, found)
		}
		return nil
	}
	for i, w := range []Workload{EngineWorkload, TxnWorkload(0.2)} {
		c := Campaign{Workload: w, Seed: kit.Seed(t), Cuts: healthy() * (3 - 2*i) / 4, Images: *images, check: check}
		s, err := c.Run()
		t.Logf("%d directories of %d histories", s.Cuts, s.Histories)
		kit.Check(t, err)
	}
}

// Verify finds planted damage. After a repair it finds none, every undamaged record is read at its offset, aborted
// records stay hidden, and no offset is used again. (F7, A5, B2)
func TestRepairMutations(t *testing.T) {
	seen := map[string]map[string]int{}
	for seed, n := kit.Seed(t), 0; n < repairs() && !t.Failed(); seed++ {
		goldens, r := kit.Must(makeGoldens(t.Context(), seed))(t), random(seed, 23)
		for end := min(n+250, repairs()); n < end; n++ {
			g := goldens[r.IntN(len(goldens))]
			x := &repairTrial{golden: g, m: mutation{Op: opSwap}}
			// A segment does not name its partition, so files are swapped only within a directory.
			for x.m.Op == opSwap && (path.Dir(x.m.Name) != path.Dir(x.m.Other) || path.Ext(x.m.Name) == "") {
				x.m = drawMutation(r, g.tree, g.drawTarget(r))
			}
			outcome, err := x.run(t.Context())
			if err != nil {
				t.Errorf("seed %d, %s, %v: %v\n%v", seed, g.Name, x.m, err, x.found)
			}
			count(seen, outcome, g.kind(x.m.Name))
		}
	}
	for _, outcome := range slices.Sorted(maps.Keys(seen)) {
		t.Log(outcome, seen[outcome])
	}
}

type repairTrial struct {
	*golden
	m       mutation
	damaged map[string][]byte
	found   []offline.Finding
}

func (x *repairTrial) run(ctx context.Context) (outcome string, err error) {
	disk := x.disk.Crash()
	if err := x.m.applyTo(disk); err != nil {
		return "", err
	}
	if _, x.damaged, err = readTree(disk, engineDir); err != nil {
		return "", err
	}
	x.found, err = findings(ctx, offline.Check, disk)
	if kind := x.kind(x.m.Name); errors.Is(err, stream.ErrUnsupported) && (kind == kindRunnel || kind == kindMarker) {
		return "taken for a newer format", nil
	}
	if err != nil {
		return "", err
	}
	if outcome, err = x.classify(ctx); err != nil {
		return "", err
	}
	if done, err := findings(ctx, offline.Repair, disk); err != nil || len(done) != len(x.found) {
		return "", fmt.Errorf("repair: %v, error %v", done, err)
	}
	disk = disk.Cut(vfs.Cut{Keep: 1})
	return outcome, errors.Join(x.checkKept(disk), x.checkRepaired(ctx, disk, outcome == likeCrash))
}

const likeCrash = "as after a crash"

// classify says how the damage was found, or why it need not be.
func (x *repairTrial) classify(ctx context.Context) (string, error) {
	if slices.ContainsFunc(x.found, isDamage) {
		return "damage", nil
	}
	kind, name := x.kind(x.m.Name), x.m.paths()[len(x.m.paths())-1]
	touched := false
	for _, p := range x.Parts {
		for _, b := range p.Batches {
			if !x.intact(b) && b.Base < p.RecoveryPoint && b.Next > p.Start && kind != kindSwap {
				return "", fmt.Errorf("F7: the damage of offset %d is not found", b.Base)
			}
			touched = touched || !x.intact(b)
		}
	}
	if touched || kind == kindWAL && !x.Clean {
		return likeCrash, nil
	}
	if slices.ContainsFunc(x.found, func(f offline.Finding) bool { return path.Join(engineDir, f.File) == name }) {
		return "note", nil
	}
	t, err := (&mutationImage{Golden: x.golden, Mutation: x.m, disk: x.disk}).check(ctx)
	if err != nil || t.out != outSame {
		return "", fmt.Errorf("F7: nothing is found, but an engine is affected: %s %v, error %v", t.out, t.notes, err)
	}
	return "no effect", nil
}

func (x *repairTrial) intact(b goldenBatch) bool {
	is, end := x.damaged[b.File], b.Pos+b.Size
	return int64(len(is)) >= end && bytes.Equal(is[b.Pos:end], x.content[b.File][b.Pos:end])
}

// checkKept checks that every file is unchanged, in its place or among the old files.
func (x *repairTrial) checkKept(disk *vfs.Sim) error {
	_, now, err := readTree(disk, engineDir)
	for name, was := range x.damaged {
		kept := strings.Replace(name, engineDir, engineDir+"/repair/1/old", 1)
		if path.Dir(name) != engineDir && !bytes.Equal(now[name], was) && !bytes.Equal(now[kept], was) {
			return fmt.Errorf("%s is not kept", name)
		}
	}
	return err
}

func (x *repairTrial) checkRepaired(ctx context.Context, disk *vfs.Sim, mayShrink bool) (err error) {
	found, err := findings(ctx, offline.Check, disk)
	if err != nil || slices.ContainsFunc(found, func(f offline.Finding) bool { return f.Damage || f.Action != "" }) {
		return fmt.Errorf("after the repair: %v, error %v", found, err)
	}
	eng, err := openQuiet(disk, stream.Events{})
	if err != nil {
		return err
	}
	var errs []error
	for tp := range x.Parts {
		if err := x.checkPartition(ctx, eng, tp, mayShrink); err != nil {
			errs = append(errs, fmt.Errorf("%v: %w", tp, err))
		}
	}
	err = eng.Verify(ctx, func(d *stream.CorruptError) {
		if d.From != d.To || len(found) == 0 { // an engine reports some of the notes
			errs = append(errs, d)
		}
	})
	errs = append(errs, err, eng.Close())
	if found, err := findings(ctx, offline.Check, disk); err != nil || slices.ContainsFunc(found, isDamage) {
		errs = append(errs, fmt.Errorf("after the next run: %v, error %v", found, err))
	}
	return errors.Join(errs...)
}

func (x *repairTrial) checkPartition(
	ctx context.Context, eng *stream.Engine, tp stream.TopicPartition, mayShrink bool,
) error {
	p, sent := x.Parts[tp], x.Want.part(tp).Sent
	ends, err := eng.Admin().EndOffsets(ctx, tp)
	if err != nil || ends[tp].Offset < int64(len(sent)) && !mayShrink {
		return fmt.Errorf("A5: the log ends at %d, not %d, error %v", ends[tp].Offset, len(sent), err)
	}
	unknown := slices.ContainsFunc(x.found, func(f offline.Finding) bool { return f.Action == "abort it" })
	wants := map[stream.Isolation][]int64{stream.ReadUncommitted: p.Offsets, stream.ReadCommitted: p.Committed}
	for as, want := range wants {
		got, err := readAs(ctx, eng, []stream.TopicPartition{tp}, ends, as)
		if err != nil {
			return err
		}
		read := map[int64]bool{}
		for _, r := range got[tp] {
			read[r.Offset] = true
			if r.Offset >= int64(len(sent)) && x.Cut {
				continue // it follows a torn batch
			}
			if r.Offset >= int64(len(sent)) || sent[r.Offset].matches(&r) != nil ||
				tp == ledgerTP && !slices.Contains(want, r.Offset) {
				return fmt.Errorf("B2: offset %d is wrong with isolation %v", r.Offset, as)
			}
		}
		for _, b := range p.Batches {
			for o := b.Base; o < b.Next && x.intact(b) && !(as == stream.ReadCommitted && (unknown || mayShrink)); o++ {
				if !read[o] && slices.Contains(want, o) {
					return fmt.Errorf("offset %d is undamaged, and not read with isolation %v", o, as)
				}
			}
		}
	}
	w, err := eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err == nil {
		_, err = w.ProduceSync(ctx, &stream.Record{Topic: tp.Topic, Partition: tp.Partition, Key: []byte("new")})
	}
	return err
}
